//! What an operator asks a restore to do.

use std::collections::BTreeSet;

use granary_offline_store::Warehouse;
use granary_types::{NodeId, ShardId, WriteStamp};

/// Takes a line about the progress.
pub(crate) type Progress<'a> = &'a (dyn Fn(&str) + Sync);

/// A restore that is asked for.
#[derive(Debug)]
pub struct Request {
    /// What is restored.
    pub mode: Mode,
    /// The warehouse that the restored cluster uses, without a check of its owner.
    pub warehouse: Warehouse,
    /// The number of shards; by default as many as the empty cluster has.
    pub shard_count: Option<u32>,
    /// Whether the restore goes on although a table has lost events or loads.
    pub accepts_table_loss: bool,
    /// Whether the restore ends before the shards accept writes. A repetition without this opens them.
    pub stays_read_only: bool,
    /// The backup of the restored cluster.
    pub backup: granary_backup::Settings,
}

/// The kinds of restores.
#[derive(Debug)]
pub enum Mode {
    /// An empty cluster takes over the warehouse, with the end of its backup.
    InPlace,
    /// An empty cluster becomes a copy of another cluster.
    Clone {
        /// The warehouse of that cluster, which is only read.
        source: Box<Warehouse>,
        /// The moment; by default the end of the backup.
        at: Option<WriteStamp>,
        /// The tables that are copied.
        tables: CopiedTables,
        /// Whether the moment may be within an online load, a revert or a purge.
        accepts_unfinished_jobs: bool,
    },
    /// New shards take the place of those that have lost their majority, while the other shards serve.
    LostShards {
        /// The shards without a majority.
        shards: Vec<ShardId>,
        /// Their nodes that are gone.
        nodes: Vec<NodeId>,
    },
}

/// The tables that a clone copies.
#[derive(Debug)]
pub enum CopiedTables {
    /// No table is copied.
    None,
    /// All tables but those of these names, if any. A name stands for all its versions and deleted groups.
    AllExcept(BTreeSet<String>),
}

impl Mode {
    pub(crate) fn at(&self) -> Option<WriteStamp> {
        if let Self::Clone { at, .. } = self { *at } else { None }
    }

    pub(crate) fn has_lost(&self, shard: ShardId) -> bool {
        matches!(self, Self::LostShards { shards, .. } if shards.contains(&shard))
    }

    /// Whether the groups of this name keep their history.
    pub(crate) fn keeps_table(&self, name: &str) -> bool {
        match self {
            Self::Clone { tables: CopiedTables::None, .. } => false,
            Self::Clone { tables: CopiedTables::AllExcept(left_out), .. } => !left_out.contains(name),
            Self::InPlace | Self::LostShards { .. } => true,
        }
    }

    pub(crate) fn is_clone(&self) -> bool {
        matches!(self, Self::Clone { .. })
    }

    pub(crate) fn is_partial(&self) -> bool {
        matches!(self, Self::LostShards { .. })
    }
}
