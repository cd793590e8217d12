//! The state in which an engine directory is found when it is opened again.

#![allow(clippy::disallowed_methods, reason = "tests run in real time")]

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use granary_store::Engine;
use granary_store_sled::{Error, OpenState, OpenedEngine, Settings, open, reset};

fn open_default(dir: &Path) -> OpenedEngine {
    open(dir, &Settings::default()).expect("opens")
}

fn write_pairs(engine: &Arc<dyn Engine>, value: &[u8]) {
    let pair = |number: u32| (Bytes::copy_from_slice(&number.to_be_bytes()), Some(Bytes::from(value.repeat(400))));
    engine.tree("t").expect("tree").write(&mut (0..500).map(pair)).expect("writes");
}

fn values(engine: &Arc<dyn Engine>) -> Vec<Bytes> {
    engine.tree("t").expect("tree").scan(&[]).map(|pair| pair.expect("reads").1).collect()
}

fn assert_pairs(engine: &Arc<dyn Engine>, value: &[u8]) {
    assert_eq!(values(engine), vec![value.repeat(400); 500]);
}

fn assert_quarantined(opened: &OpenedEngine, why: &str) {
    let OpenState::Quarantined { reason: said } = &opened.state else { panic!("state: {:?}", opened.state) };
    assert!(said.contains(why), "{said:?} does not say {why:?}");
    assert!(values(&opened.engine).is_empty());
}

/// Leaves the directory as a process that ends without closing the engine.
fn drop_without_close(engine: Arc<dyn Engine>) {
    drop(engine);
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("lists");
    let mut names: Vec<_> =
        entries.map(|entry| entry.expect("entry").file_name().into_string().expect("utf-8")).collect();
    names.sort();
    names
}

fn database(dir: &Path) -> PathBuf {
    let name = names(dir).into_iter().find(|name| name.starts_with("db-")).expect("a database");
    dir.join(name)
}

#[test]
fn a_closed_directory_is_clean_once() {
    let parent = tempfile::tempdir().expect("temp dir");
    let dir = parent.path().join("deep/engine");
    let first = open_default(&dir);
    assert_eq!(first.state, OpenState::New);
    write_pairs(&first.engine, b"1");
    first.engine.close().expect("closes");
    assert!(first.engine.close().is_err(), "a second close is an error");
    assert!(first.engine.tree("t").is_err());

    let second = open_default(&dir);
    assert_eq!(second.state, OpenState::CleanShutdown);
    assert_pairs(&second.engine, b"1");
    write_pairs(&second.engine, b"2");
    drop_without_close(second.engine);

    let third = open_default(&dir);
    assert_eq!(third.state, OpenState::ProcessCrash);
    assert_pairs(&third.engine, b"2");
}

#[test]
fn a_directory_can_be_open_only_once() {
    let parent = tempfile::tempdir().expect("temp dir");
    let dir = parent.path().join("engine");
    let first = open_default(&dir);
    write_pairs(&first.engine, b"1");
    let error = open(&dir, &Settings::default()).expect_err("it is open");
    assert!(matches!(error, Error::InUse { .. }));
    assert!(error.to_string().contains("is already open"));
    let tree = first.engine.tree("t").expect("tree");
    drop(first);
    assert!(open(&dir, &Settings::default()).is_err(), "one of its trees is still held");
    drop(tree);
    assert_eq!(open_default(&dir).state, OpenState::ProcessCrash);
}

#[test]
fn closing_unlocks_the_directory_even_if_a_tree_is_still_held() {
    let parent = tempfile::tempdir().expect("temp dir");
    let dir = parent.path().join("engine");
    let first = open_default(&dir);
    write_pairs(&first.engine, b"1");
    let tree = first.engine.tree("t").expect("tree");
    let mut scan = tree.scan(&[]);
    assert!(scan.next().is_some());
    first.engine.close().expect("closes");
    let second = open_default(&dir);
    assert_eq!(second.state, OpenState::CleanShutdown);
    assert_pairs(&second.engine, b"1");
    assert!(tree.get(b"k").is_err());
    assert!(scan.any(|pair| pair.is_err()), "an interrupted scan ends with an error");
}

#[test]
fn an_unclean_shutdown_before_a_reboot_is_not_trusted() {
    let parent = tempfile::tempdir().expect("temp dir");
    let dir = parent.path().join("engine");
    let first = open_default(&dir);
    write_pairs(&first.engine, b"1");
    drop_without_close(first.engine);
    fs::write(dir.join("boot_id"), "another boot\n").expect("writes");
    let second = open_default(&dir);
    assert_quarantined(&second, "not closed before the machine stopped");
    write_pairs(&second.engine, b"2");
    second.engine.close().expect("closes");
    drop(second);

    fs::write(dir.join("boot_id"), "another boot\n").expect("writes");
    let third = open_default(&dir);
    assert_eq!(third.state, OpenState::CleanShutdown, "after a clean shutdown the boot id does not matter");
    assert_pairs(&third.engine, b"2");
    drop_without_close(third.engine);

    fs::remove_file(dir.join("boot_id")).expect("removes");
    assert_quarantined(&open_default(&dir), "not closed before the machine stopped");
    let moved_to: Vec<_> = names(parent.path()).into_iter().filter(|name| name.contains("untrusted")).collect();
    assert_eq!(moved_to.len(), 1, "only the newest is kept: {moved_to:?}");
    assert!(parent.path().join(&moved_to[0]).join("boot_id").metadata().is_err());
}

#[test]
fn an_unfinished_sled_snapshot_is_removed() {
    let parent = tempfile::tempdir().expect("temp dir");
    let dir = parent.path().join("engine");
    let first = open_default(&dir);
    write_pairs(&first.engine, b"1");
    drop_without_close(first.engine);
    let half = database(&dir).join("snap.00000000FFFFFFFF.generating");
    fs::write(&half, [7; 100]).expect("writes");
    let second = open_default(&dir);
    assert_eq!(second.state, OpenState::ProcessCrash);
    assert_pairs(&second.engine, b"1");
    assert!(!half.exists());
}

#[test]
fn a_damaged_database_is_quarantined() {
    let parent = tempfile::tempdir().expect("temp dir");
    let dir = parent.path().join("engine");
    let first = open_default(&dir);
    write_pairs(&first.engine, b"1");
    first.engine.close().expect("closes");
    drop(first);
    let database = database(&dir);
    for name in names(&database).into_iter().filter(|name| name != "blobs") {
        fs::write(database.join(name), [0xa5; 9_000]).expect("writes");
    }
    let second = open_default(&dir);
    assert_quarantined(&second, "sled");
    write_pairs(&second.engine, b"2");
    assert_pairs(&second.engine, b"2");
}

#[test]
fn a_directory_without_a_database_is_quarantined() {
    let parent = tempfile::tempdir().expect("temp dir");
    let dir = parent.path().join("engine");
    fs::create_dir(&dir).expect("makes");
    fs::write(dir.join("letter"), "dear reader").expect("writes");
    assert_quarantined(&open_default(&dir), "no database");
    assert_eq!(fs::read(parent.path().join("engine.untrusted-1/letter")).expect("kept"), b"dear reader");
}

#[test]
fn a_reset_deletes_the_database_and_what_was_quarantined() {
    let parent = tempfile::tempdir().expect("temp dir");
    let dir = parent.path().join("engine");
    fs::create_dir(parent.path().join("engine.untrusted-1")).expect("makes");
    let first = open_default(&dir);
    write_pairs(&first.engine, b"1");
    assert!(matches!(reset(&dir), Err(Error::InUse { .. })));
    first.engine.close().expect("closes");
    reset(&dir).expect("resets");
    assert_eq!(names(parent.path()), ["engine", "engine.lock"]);
    assert_eq!(names(&dir), ["clean", "db-3"]);
    assert!(values(&open_default(&dir).engine).is_empty());
}
