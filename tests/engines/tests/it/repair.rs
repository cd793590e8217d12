//! A replica fills an engine that is missing, and repairs a tree that is too old or too new.

use granary_test_engines::oracle::Oracle;

use crate::support::{assert_recovers, copy, run_to, tempdir};

#[test]
fn a_replica_loses_nothing_when_its_engine_is_removed() {
    let temp = tempdir();
    let dir = temp.path();
    let mut oracle = Oracle::default();
    for round in 1..=3 {
        let (report, _) = assert_recovers(dir, &mut oracle, "without an engine");
        assert!(!report.kept_rows, "the new engine starts empty");
        run_to(dir, round * 200);
        assert!(granary_store_sled::remove(&dir.join("engine")).expect("removes"));
        assert!(!granary_store_sled::remove(&dir.join("engine")).expect("nothing is left"));
    }
}

#[test]
fn a_tree_that_is_older_or_newer_than_the_state_is_repaired() {
    let (old, new, mixed) = (tempdir(), tempdir(), tempdir());
    run_to(old.path(), 100);
    run_to(new.path(), 150);
    for (state, tree, is_wrong) in [(&new, &new, false), (&new, &old, true), (&old, &new, true)] {
        copy(state.path(), mixed.path());
        copy(&tree.path().join("engine"), &mixed.path().join("engine"));
        let (report, _) = assert_recovers(mixed.path(), &mut Oracle::default(), "with a copied tree");
        assert!(report.kept_rows && (report.repaired > 0) == is_wrong, "{report:?}");
    }
}
