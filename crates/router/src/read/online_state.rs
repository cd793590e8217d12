//! The origins of online values, which a revert reads (`docs/internals/adr/0033-revert.md`).

use std::sync::Arc;

use granary_auth::{Action, Resource};
use granary_proto::internal::{Projection, RowResult};
use granary_types::{Error, EventTime, FeatureGroup, Patch, Version, WriteStamp};

use crate::read::{BatchRead, GroupProjection, RequestedKey};
use crate::{Consistency, Router};

/// Where the online value of a record has come from.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OnlineState {
    /// The version of the put or soft delete that the record has, even if it has expired.
    pub version: Option<Version>,
    /// The patches that are newer than that version, even if they have expired.
    pub patches: Vec<Patch>,
    /// The last hard delete that the record remembers.
    pub hard_delete: Option<Version>,
    /// The hard deletes before the last one, which still count because they have newer event times.
    pub earlier_deletes: Vec<Version>,
    /// The stamp of the hard delete with the newest event time, which outranks the older rows of loads.
    pub newest_delete_stamp: Option<WriteStamp>,
    /// When a revert has last changed the record, unless there was a hard delete since.
    pub reverted_at: Option<WriteStamp>,
    /// The stamp of the last change; zero if the online store has never had the record.
    pub changed_at: WriteStamp,
}

impl OnlineState {
    /// All hard deletes that the record remembers. Any of them may have gone to the online store alone.
    pub fn hard_deletes(&self) -> impl Iterator<Item = Version> {
        self.earlier_deletes.iter().copied().chain(self.hard_delete)
    }

    fn of(read: &RowResult) -> Result<Self, Error> {
        let event_time = EventTime::from_parts(read.event_seconds, read.event_nanos)?;
        let stamp = WriteStamp(read.origin.unwrap_or(read.stamp));
        let details = read.details();
        let reset = WriteStamp(details.reset);
        let mut deletes = Vec::new();
        for delete in &details.hard_deletes {
            let event_time = EventTime::from_parts(delete.event_seconds, delete.event_nanos)?;
            deletes.push(Version { event_time, stamp: WriteStamp(delete.stamp) });
        }
        Ok(Self {
            version: (read.stamp > 0).then_some(Version { event_time, stamp }),
            patches: read.events()?.1,
            hard_delete: deletes.pop(),
            earlier_deletes: deletes,
            newest_delete_stamp: details.hard_deletes.first().map(|delete| WriteStamp(delete.stamp)),
            reverted_at: details.reverted.then_some(reset),
            changed_at: WriteStamp(read.stamp.max(details.reset).max(details.patched_at)),
        })
    }
}

impl Router {
    /// Reads where the online values of records have come from, in the order of `identifiers`. Linearizable.
    ///
    /// # Errors
    /// `Forbidden` without the permission to read the group's history; `Overloaded`; `Unavailable`.
    pub async fn online_states(
        &self,
        group: &Arc<FeatureGroup>,
        identifiers: &[String],
    ) -> Result<Vec<OnlineState>, Error> {
        self.caller.authorize(Action::ReadHistory, Resource::Group(group))?;
        let _permit = self.context.admit_keys(identifiers.len())?;
        let mut batch = BatchRead::new(self, Consistency::Linearizable);
        let projection = Some(Arc::new(Projection { ordinals: vec![group.record_identifier.0.into()] }));
        batch.add_entry(Some(GroupProjection { group: Arc::clone(group), projection, named: None }));
        for (index, key) in RequestedKey::all(identifiers, Some(group)).enumerate() {
            batch.add(0, index, key);
        }
        batch.run(self, None).await?;
        batch.results().map(|(.., read)| OnlineState::of(&read?)).collect()
    }
}
