//! Mutation testing: bugs that can be switched on, to check that the simulation (`tests/sim`) catches them.
//!
//! Code that can have a bug calls [`is_planted`]. Only the simulation enables the feature `mutants`. Without it the
//! function always returns false, and the compiler removes the bugs.

/// A bug that can be switched on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Mutant {
    /// The Raft log reports a write as synced before it is.
    AcknowledgesBeforeSync = 1,
    /// Apply stamps writes with the replica's own clock.
    ApplyReadsClock,
    /// A write replaces an online value that has a newer event time.
    ForgetsEventTime,
    /// A leader serves linearizable reads without confirming that it still leads.
    StaleReadIndex,
    /// A router asks leaders not to confirm their leadership, and does not check the votes itself.
    CountsNoVotes,
    /// A read does not wait until its index is applied.
    ReadsBeforeApply,
    /// A restart or a snapshot from a peer loses the recent write ids.
    LosesRecentWrites,
    /// A trim drops a segment of which only a part is committed.
    TrimsTooFar,
    /// A compactor acknowledges events without reading back the committed offsets.
    AcknowledgesUncommitted,
    /// A commit does not check the current offsets of the streams.
    CommitsBlindly,
    /// An update is applied even if it is older than its record.
    UpdatesBlindly,
    /// A replica that joins a group initializes a group of its own.
    NewReplicaInitializes,
    /// A node answers the heartbeats for the lost node whose address it has.
    AnswersForLostNode,
    /// A node keeps running a replica that was moved away.
    KeepsRetiredReplica,
    /// A move is finished before its group has committed the new voters.
    FinishesMoveEarly,
    /// A move can be cancelled while its group changes the voters.
    CancelsPromotedMove,
    /// A second move of a group replaces the one in progress.
    StartsSecondMove,
    /// The shared Raft log copies the old state of a replica when it collects garbage, and not the present one.
    RewritesOldLogState,
    /// Reads use an engine's tree as a crash has left it, without a repair.
    TrustsEngine,
    /// A shard adds forwarded events that it has added before.
    ViewIgnoresCursor,
    /// A cell counts the retry of an event beside the event.
    CellIgnoresIdentity,
    /// A repair also replaces the events that were forwarded after its cut.
    ReplaceDropsFresh,
    /// A repair aggregates events that are forwarded after its cut.
    RepairIgnoresCut,
    /// A cut does not raise the cursors to what was delivered.
    CutKeepsCursors,
    /// A shard accepts the cells of a repair after the cut of a later repair.
    RepairIsNotFenced,
    /// A repair does not wait until the events that it has seen are delivered.
    CutsBeforeDelivery,
    /// A repair does not wait until the table has reached its cut.
    RepairsFromOldTable,
    /// A repair counts the events of its second reading of the table as checked.
    SavesLaterProgress,
    /// A view stays ready after events were dropped on their way.
    ViewIgnoresGap,
    /// A sum is rounded after each addition.
    RoundsEachAddition,
    /// A training set's window includes the events at its cut-off.
    WindowIncludesCutOff,
}

impl Mutant {
    /// All mutants.
    pub const ALL: [Self; 31] = [
        Self::AcknowledgesBeforeSync,
        Self::ApplyReadsClock,
        Self::ForgetsEventTime,
        Self::StaleReadIndex,
        Self::CountsNoVotes,
        Self::ReadsBeforeApply,
        Self::LosesRecentWrites,
        Self::TrimsTooFar,
        Self::AcknowledgesUncommitted,
        Self::CommitsBlindly,
        Self::UpdatesBlindly,
        Self::NewReplicaInitializes,
        Self::AnswersForLostNode,
        Self::KeepsRetiredReplica,
        Self::FinishesMoveEarly,
        Self::CancelsPromotedMove,
        Self::StartsSecondMove,
        Self::RewritesOldLogState,
        Self::TrustsEngine,
        Self::ViewIgnoresCursor,
        Self::CellIgnoresIdentity,
        Self::ReplaceDropsFresh,
        Self::RepairIgnoresCut,
        Self::CutKeepsCursors,
        Self::RepairIsNotFenced,
        Self::CutsBeforeDelivery,
        Self::RepairsFromOldTable,
        Self::SavesLaterProgress,
        Self::ViewIgnoresGap,
        Self::RoundsEachAddition,
        Self::WindowIncludesCutOff,
    ];
}

#[cfg(feature = "mutants")]
static PLANTED: std::sync::atomic::AtomicU8 = std::sync::atomic::AtomicU8::new(0);

/// Switches on the bug in this process, permanently.
#[cfg(feature = "mutants")]
pub fn plant(mutant: Mutant) {
    PLANTED.store(mutant as u8, std::sync::atomic::Ordering::SeqCst);
}

/// Whether the bug is switched on.
#[cfg(feature = "mutants")]
pub fn is_planted(mutant: Mutant) -> bool {
    PLANTED.load(std::sync::atomic::Ordering::SeqCst) == mutant as u8
}

/// Always false without the feature `mutants`.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub const fn is_planted(_mutant: Mutant) -> bool {
    false
}
