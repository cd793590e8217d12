//! An event of a record, as a fold needs it.

use std::sync::Arc;

use granary_offline_store::{Named, Operation};
use granary_types::FeatureOrdinal;

/// A row without its values. Times are nanoseconds.
pub(super) struct Event {
    pub(super) time: i128,
    pub(super) stamp: i64,
    pub(super) operation: Operation,
    pub(super) named: Option<Arc<Named>>,
    pub(super) expires_at: Option<i128>,
    /// Whether the online store has taken it also after a hard delete with a newer event time.
    pub(super) is_written_online: bool,
}

impl Event {
    /// The features that it sets, if it is a patch.
    pub(super) fn patched(&self) -> Option<&[FeatureOrdinal]> {
        self.named.as_ref().filter(|named| !named.is_update).map(|named| &named.features[..])
    }
}
