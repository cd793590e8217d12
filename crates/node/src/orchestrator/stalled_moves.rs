//! Finds moves that make no progress although their target responds, for example because it cannot reach the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use granary_types::NodeId;
use tokio::time::Instant;

/// How long a new replica may receive nothing at all.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// How long it may show no progress after that. It shows none while it installs a snapshot.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(1_800);
/// How long the target of a stalled move is avoided.
const AVOIDED_FOR: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct StalledMoves {
    /// The highest progress of each move, and when it was reached.
    progress: BTreeMap<u64, (u64, Instant)>,
    avoided_since: BTreeMap<NodeId, Instant>,
}

impl StalledMoves {
    /// Records the id, target and progress of each move that is copying, and returns one that should be cancelled.
    pub(super) fn check(&mut self, moves: impl Iterator<Item = (u64, NodeId, u64)>, now: Instant) -> Option<u64> {
        let (before, mut stalled) = (std::mem::take(&mut self.progress), None);
        self.avoided_since.retain(|_, since| now - *since < AVOIDED_FOR);
        for (id, target, progress) in moves {
            let (progress, since) =
                before.get(&id).copied().filter(|(best, _)| *best >= progress).unwrap_or((progress, now));
            self.progress.insert(id, (progress, since));
            if now - since >= if progress == 0 { START_TIMEOUT } else { PROGRESS_TIMEOUT } {
                self.avoided_since.insert(target, now);
                stalled = Some(id);
            }
        }
        stalled
    }

    pub(super) fn avoided(&self) -> BTreeSet<NodeId> {
        self.avoided_since.keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_without_progress_is_cancelled_and_its_target_avoided_for_a_while() {
        let (mut stalled, start) = (StalledMoves::default(), Instant::now());
        let moves = [(100, NodeId(4), 0), (101, NodeId(5), 9)];
        assert_eq!(stalled.check(moves.into_iter(), start), None);
        assert_eq!(stalled.check(moves.into_iter(), start + START_TIMEOUT), Some(100));
        assert_eq!(stalled.avoided(), [NodeId(4)].into());
        // The target has restarted, which is no progress.
        assert_eq!(stalled.check([(101, NodeId(5), 3)].into_iter(), start + PROGRESS_TIMEOUT), Some(101));
        assert_eq!(stalled.avoided(), [NodeId(5)].into());
    }
}
