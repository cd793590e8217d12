//! Apply depends only on state and entry (RG-2). Replicas with different settings, engines, caches and histories, and
//! with checkpoints, snapshots and restarts at different times, return equal replies, segments, snapshots and digests.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use granary_online_store::{Settings, StateDigest};
use granary_proto::internal::Segment;
use granary_store::memory::MemoryEngine;
use granary_store::{Engine as _, Tree};
use proptest::prelude::*;

use crate::commands::{
    SETTINGS, TestStore, any_entries, apply, batch_within, local_snapshot, open_slots, put, seal, snapshot, trim,
};
use crate::tree::TestTree;

/// Everything that must be equal on all replicas.
#[derive(Debug, PartialEq)]
struct Seen {
    replies: Vec<Bytes>,
    /// Every sealed segment, including trimmed ones.
    segments: Vec<Segment>,
    samples: Vec<StateDigest>,
    body: Vec<u8>,
}

/// A replica, and what it does between entries.
struct Replica {
    tree: Arc<dyn Tree>,
    settings: Settings,
    /// Steps of the checkpointer after each entry.
    steps: u64,
    /// Whether its clock advances so far between two entries that rows become old enough to be written.
    clock: Duration,
    /// After this many entries, takes a snapshot, discards the state and restores it.
    restart_every: usize,
}

impl Replica {
    fn live(&self, entries: &[(u64, Bytes)]) -> Seen {
        let mut store = TestStore::stepped(self.settings);
        store.attach_tree(Arc::clone(&self.tree));
        let (mut now, mut replies, mut segments) = (Instant::now(), Vec::new(), Vec::<Segment>::new());
        for (place, (index, command)) in (1..).zip(entries) {
            replies.push(store.apply(*index, command).expect("is applied"));
            let last = segments.last().map_or(0, |segment| segment.last_sequence);
            segments.extend(store.segments_after(last, usize::MAX).segments);
            for _ in 0..self.steps {
                now += self.clock;
                store.step(now);
            }
            if place % self.restart_every == 0 {
                let body = local_snapshot(&store);
                store.restart(self.settings);
                store.attach_tree(Arc::clone(&self.tree));
                store.restore(*index, &mut body.as_slice()).expect("is restored");
            }
        }
        store.scrub().expect("rows are intact");
        Seen { replies, segments, samples: store.digests(), body: snapshot(&store) }
    }
}

fn replicas() -> Vec<Replica> {
    let memory = || MemoryEngine::new().tree("rows").expect("memory opens");
    let tree = || -> Arc<dyn Tree> { Arc::new(TestTree::default()) };
    let plain = |tree| Replica { tree, settings: SETTINGS, steps: 0, clock: Duration::ZERO, restart_every: 1_000 };
    let tight = Settings { checkpoint_bytes: 1, checkpoint_step_cells: 1, row_cache_bytes: 0, ..SETTINGS };
    let other_budget = Settings { change_log_budget_bytes: 1, memtable_bytes: 1, ..SETTINGS };
    let hasty = Settings { checkpoint_age_ms: 1, row_cache_bytes: 1 << 24, ..SETTINGS };
    vec![
        plain(tree()),
        Replica { settings: tight, steps: 1, ..plain(memory()) },
        Replica { settings: other_budget, steps: 9, ..plain(tree()) },
        Replica { settings: hasty, steps: 3, clock: Duration::from_hours(1), ..plain(memory()) },
        Replica { restart_every: 5, ..plain(memory()) },
        Replica { settings: tight, steps: 2, restart_every: 11, ..plain(tree()) },
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn replicas_agree_with_different_settings_engines_clocks_and_histories(entries in any_entries()) {
        let mut replicas = replicas().into_iter();
        let first = replicas.next().expect("several").live(&entries);
        for (place, other) in (1..).zip(replicas) {
            prop_assert_eq!(&other.live(&entries), &first, "replica {}", place);
        }
    }
}

#[test]
fn digests_are_taken_at_the_same_indexes_on_every_replica() {
    let (straight, late) = (TestStore::stepped(SETTINGS), TestStore::stepped(SETTINGS));
    let command = |index: u64| match index {
        1 => open_slots(),
        // Indexes are not dense, because blank and membership entries are not applied here.
        _ if index.is_multiple_of(7) => seal(index),
        _ if index % 50 == 1 => trim(index / 2),
        _ => batch_within(0, index, vec![put(u128::from(index), &format!("r{}", index % 300), 1)]),
    };
    let indexes = (1..4_000).filter(|index| !(1_020..1_030).contains(index) && index % 11 != 3);
    for index in indexes {
        apply(&straight, index, &command(index));
        if index == 1_500 {
            let body = snapshot(&straight);
            late.restore(index, &mut body.as_slice()).expect("is restored");
        } else if index > 1_500 {
            apply(&late, index, &command(index));
        }
    }
    let indexes = |samples: &[StateDigest]| samples.iter().map(|sample| sample.index).collect::<Vec<_>>();
    let (all, some) = (straight.digests(), late.digests());
    assert_eq!(indexes(&all), [1_024, 2_048, 3_072, 3_999]);
    assert_eq!(some, all[1..]);
    assert!(all.windows(2).all(|pair| pair[0].state_hash != pair[1].state_hash));
    let other = StateDigest { change_log_digest: Some(1), ..all[0] };
    assert_eq!((all[0].difference(&other), all[0].difference(&all[0])), (Some("change log"), None));
    let unknown = StateDigest { change_log_digest: None, ..all[0] };
    assert_eq!(all[0].difference(&unknown), None, "unknown values are not compared");
}
