//! The consistency levels of reads.

use granary_proto::internal::{ReadLevel, ShardReadRequest};
use granary_shard_client::ReplicaPolicy;
use granary_types::{Error, ShardId};

use crate::{Router, Session};

/// The consistency level of a read.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Consistency {
    /// The read sees all writes that were acknowledged before it began (LIN-1). It takes one round trip to the leader,
    /// which confirms its leadership with a majority once for many reads.
    #[default]
    Linearizable,
    /// The read sees at least the writes of these sessions. Any replica may answer it.
    Session(Session),
    /// The read sees at least the writes that were acknowledged this many milliseconds before it began. Any replica may
    /// answer it.
    BoundedStaleness(u32),
    /// The read sees what a replica has applied. Any replica may answer it.
    Eventual,
}

impl Consistency {
    /// Refuses a session of another cluster than the router's and those that it was restored from.
    pub(crate) fn check_cluster(&self, router: &Router) -> Result<(), Error> {
        let Self::Session(session) = self else { return Ok(()) };
        session.is_current(&router.context.view()).map(drop)
    }

    /// The name of the level in a serving log.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Linearizable => granary_types::serving_log::LINEARIZABLE,
            Self::Session(_) => "session",
            Self::BoundedStaleness(_) => "bounded_staleness",
            Self::Eventual => "eventual",
        }
    }

    /// Which replicas may answer.
    pub(crate) fn policy(&self) -> ReplicaPolicy {
        if *self == Self::Linearizable { ReplicaPolicy::Leader } else { ReplicaPolicy::Any }
    }

    /// The request to a shard, without keys.
    pub(crate) fn request(&self, shard: ShardId) -> ShardReadRequest {
        let (level, index, staleness) = match self {
            Self::Linearizable => (ReadLevel::Linearizable, 0, 0),
            Self::Session(session) => (ReadLevel::Session, session.index_of(shard), 0),
            Self::BoundedStaleness(ms) => (ReadLevel::BoundedStaleness, 0, *ms),
            Self::Eventual => (ReadLevel::Eventual, 0, 0),
        };
        ShardReadRequest {
            shard: shard.0,
            level: level.into(),
            min_applied_index: index,
            max_staleness_ms: staleness,
            ..ShardReadRequest::default()
        }
    }
}
