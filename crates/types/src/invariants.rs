//! The invariants of Granary and the counters of their violations.
//!
//! Code, tests, metrics and documents use the same ids. `docs/internals/architecture.md` lists where each invariant is
//! enforced. The code that holds the state checks it and reports the result with [`check`].

use std::sync::atomic::{AtomicU64, Ordering};

/// An invariant of Granary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Invariant {
    /// WR-1: an acknowledged write is on disk on a majority.
    AcknowledgedIsDurable,
    /// ON-1: the online value of a key is the committed version that no other supersedes, unless deleted or expired.
    NothingSupersedesOnline,
    /// CL-1: each accepted client write creates exactly one change-log event, and nothing else creates events.
    OneEventPerWrite,
    /// CL-2: sequence numbers of a stream are dense and never restart.
    DenseSequence,
    /// CL-3: the change log is trimmed only up to an offset found in a committed table version.
    TrimAfterCommit,
    /// CP-1: the committed rows are the events of the change log up to the committed offset, each exactly once.
    CommittedOnce,
    /// CP-2: trim points derive from committed offsets only, and never decrease.
    OffsetsMonotone,
    /// PIT-1: a point-in-time join sees nothing from after its cut-off.
    NothingAfterCutOff,
    /// PIT-2: a point-in-time join returns the newest record as of its cut-off.
    NothingNewerLeftOut,
    /// TS-1: a row of a training set holds what an online read at its cut-off would have returned, had every event
    /// arrived at its event time.
    TrainingEqualsServing,
    /// VW-1: the cells of a view count each forwarded event up to their shard's cursors once, and no later event.
    CountedOnce,
    /// VW-2: after a repair, a view serves what the table of its source gives.
    ViewEqualsTable,
    /// RG-1: at any time at most one shard acknowledges writes of a slot.
    OneOwnerPerSlot,
    /// RG-2: replicas at the same applied index hold the same rows (equal state hash).
    EqualReplicas,
    /// ST-1: a replica serves only state from trusted sources.
    TrustedState,
    /// LIN-1: a linearizable read returns the maximum over all writes acknowledged before it began.
    LinearizableRead,
    /// ID-1: a process acts only on the calls, catalogs, warehouse and tables of its own cluster.
    OwnClusterOnly,
    /// BK-1: no table is ahead of the backup.
    BackupBeforeTables,
    /// SR-1: a shard takes at most one write for each offset of a source's partition.
    OneWritePerOffset,
}

impl Invariant {
    /// All invariants, in the order of the table in `docs/internals/architecture.md`.
    pub const ALL: [Self; 19] = [
        Self::AcknowledgedIsDurable,
        Self::NothingSupersedesOnline,
        Self::OneEventPerWrite,
        Self::DenseSequence,
        Self::TrimAfterCommit,
        Self::CommittedOnce,
        Self::OffsetsMonotone,
        Self::NothingAfterCutOff,
        Self::NothingNewerLeftOut,
        Self::TrainingEqualsServing,
        Self::CountedOnce,
        Self::ViewEqualsTable,
        Self::OneOwnerPerSlot,
        Self::EqualReplicas,
        Self::TrustedState,
        Self::LinearizableRead,
        Self::OwnClusterOnly,
        Self::BackupBeforeTables,
        Self::OneWritePerOffset,
    ];

    /// The id, such as `WR-1`.
    pub fn id(self) -> &'static str {
        match self {
            Self::AcknowledgedIsDurable => "WR-1",
            Self::NothingSupersedesOnline => "ON-1",
            Self::OneEventPerWrite => "CL-1",
            Self::DenseSequence => "CL-2",
            Self::TrimAfterCommit => "CL-3",
            Self::CommittedOnce => "CP-1",
            Self::OffsetsMonotone => "CP-2",
            Self::NothingAfterCutOff => "PIT-1",
            Self::NothingNewerLeftOut => "PIT-2",
            Self::TrainingEqualsServing => "TS-1",
            Self::CountedOnce => "VW-1",
            Self::ViewEqualsTable => "VW-2",
            Self::OneOwnerPerSlot => "RG-1",
            Self::EqualReplicas => "RG-2",
            Self::TrustedState => "ST-1",
            Self::LinearizableRead => "LIN-1",
            Self::OwnClusterOnly => "ID-1",
            Self::BackupBeforeTables => "BK-1",
            Self::OneWritePerOffset => "SR-1",
        }
    }
}

static VIOLATIONS: [AtomicU64; Invariant::ALL.len()] = [const { AtomicU64::new(0) }; Invariant::ALL.len()];

/// Asserts an invariant in debug builds and counts its violation in release builds.
///
/// Returns `held`, so that the caller can stop if continuing would spread the damage.
pub fn check(invariant: Invariant, held: bool, detail: impl FnOnce() -> String) -> bool {
    if !held {
        VIOLATIONS[invariant as usize].fetch_add(1, Ordering::Relaxed);
        debug_assert!(held, "invariant {} is violated: {}", invariant.id(), detail());
    }
    held
}

/// Counts a violation without asserting. For violations that another process may have caused.
pub fn count(invariant: Invariant) {
    VIOLATIONS[invariant as usize].fetch_add(1, Ordering::Relaxed);
}

/// How many violations of each invariant this process has detected: the source of `granary_invariant_violations_total`.
pub fn violations() -> impl Iterator<Item = (&'static str, u64)> {
    Invariant::ALL.iter().map(|invariant| (invariant.id(), VIOLATIONS[*invariant as usize].load(Ordering::Relaxed)))
}
