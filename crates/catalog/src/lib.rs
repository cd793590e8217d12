//! The catalog: the feature groups, feature services, nodes and shards of a cluster, and the shard that owns each slot.
//!
//! * [`CatalogState`] is the state machine of the meta group. It is pure: it reads no clock and uses no random numbers,
//!   so the same commands give the same state on every replica. Times come with the commands.
//! * [`CatalogView`] is what the rest of the cluster reads: an immutable, shared copy with indexes by name, id and
//!   slot.
//! * [`watch`] keeps a view up to date from any node of the cluster.
//! * [`CatalogSync`] waits until a view has every change that was acknowledged before.
//! * [`search`] finds feature groups and features by their properties.
//! * [`offline`] chooses the location of a new group's offline store and its table name for SQL clients.
//!
//! The catalog does not decide which shard owns a slot: the shard's own log does, when an entry is applied (RG-1). A
//! stale view therefore costs a redirect but never a write, and reads and writes go on while the meta group is down.

mod entries;
mod key_states;
mod membership;
pub mod offline;
mod policies;
mod propose;
mod quotas;
mod recovery;
mod reports;
pub mod search;
mod services;
mod serving_log;
mod sources;
mod state;
mod sync;
mod view;
mod warehouse;
pub mod watch;

use granary_types::ErrorKind;

pub use entries::{NodeEntry, ReplicaEntry, ShardEntry};
pub use key_states::KeyStates;
pub use membership::{
    CLUSTER_VERSION, DENY_BY_DEFAULT_VERSION, GROWTH_AND_RELAY_VERSION, HORIZON_VERSION, Membership, PATCH_VERSION,
    RaftGroup, ReplicaMove,
};
pub use offline::{OfflineDefaults, resolve_offline};
pub use policies::{POLICY_BYTES_MAX, Policies};
pub use propose::propose;
pub use quotas::Quotas;
pub use recovery::bypasses_kms_key;
pub use reports::{fetch_reports, newest_reports};
pub use services::{FeatureService, ServiceSelection, ServiceVersion};
pub use serving_log::NewServingLog;
pub use sources::{SOURCE_PARTITIONS_MAX, rejected_group, source_status, writes_to};
pub use state::{
    CATALOG_BYTES_MAX, CatalogState, FOUNDING_NODE_MAX, NODE_COUNT_MAX, SERVICE_FEATURE_COUNT_MAX,
    SERVICE_SELECTION_COUNT_MAX, SERVICE_VERSION_COUNT_MAX, UnknownCommand, check_new,
};
pub use sync::CatalogSync;
pub use view::CatalogView;
pub use warehouse::{WarehouseEntry, set_warehouse};
pub use watch::CatalogClient;

/// Why a catalog message is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A field has an invalid value.
    #[error("read catalog")]
    Malformed(#[source] granary_types::Error),
    /// The slot table is invalid.
    #[error("read slot table of catalog")]
    SlotTable(#[source] granary_placement::Error),
    /// The parts of the catalog contradict each other.
    #[error("catalog is inconsistent: {0}")]
    Inconsistent(String),
    /// The cluster uses formats that this build does not know.
    #[error("the cluster needs a newer build: cluster_version={0} supported={CLUSTER_VERSION}")]
    NewerVersion(u32),
}

impl From<granary_types::Error> for Error {
    fn from(source: granary_types::Error) -> Self {
        Self::Malformed(source)
    }
}

impl From<granary_placement::Error> for Error {
    fn from(source: granary_placement::Error) -> Self {
        Self::SlotTable(source)
    }
}

impl From<Error> for granary_types::Error {
    fn from(error: Error) -> Self {
        let message = match &error {
            Error::Malformed(source) => format!("{error}: {source}"),
            Error::SlotTable(source) => format!("{error}: {source}"),
            Error::Inconsistent(_) | Error::NewerVersion(_) => error.to_string(),
        };
        Self::new(ErrorKind::Corrupt, message)
    }
}
