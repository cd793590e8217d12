//! A replica can change from one engine to the other, and repairs a tree that is too old or too new.

use std::path::Path;

use granary_test_engines::engine_kind::EngineKind;
use granary_test_engines::oracle::Oracle;

use crate::support::{assert_recovers, copy, run_to, tempdir};

/// Removes the engine's directory, as a node does when its configuration names another engine.
fn remove_engine(dir: &Path) {
    assert!(granary_store::disk::remove(&dir.join("engine")).expect("removes"));
    assert!(!granary_store::disk::remove(&dir.join("engine")).expect("nothing is left"));
}

#[test]
fn a_replica_can_change_its_engine_and_change_back() {
    let temp = tempdir();
    let dir = temp.path();
    let mut oracle = Oracle::default();
    for (round, kind) in (1_u64..).zip([EngineKind::Sled, EngineKind::Fjall, EngineKind::Sled]) {
        let (report, _) = assert_recovers(kind, dir, &mut oracle, kind.name());
        assert!(!report.kept_rows, "the new engine starts empty");
        run_to(kind, dir, round * 200);
        remove_engine(dir);
    }
}

#[test]
fn a_tree_that_is_older_or_newer_than_the_state_is_repaired() {
    for kind in EngineKind::ALL {
        let (old, new, mixed) = (tempdir(), tempdir(), tempdir());
        run_to(kind, old.path(), 100);
        run_to(kind, new.path(), 150);
        for (state, tree, is_wrong) in [(&new, &new, false), (&new, &old, true), (&old, &new, true)] {
            copy(state.path(), mixed.path());
            copy(&tree.path().join("engine"), &mixed.path().join("engine"));
            let (report, _) = assert_recovers(kind, mixed.path(), &mut Oracle::default(), kind.name());
            assert!(report.kept_rows && (report.repaired > 0) == is_wrong, "{report:?}");
        }
    }
}
