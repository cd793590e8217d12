//! The conformance suite that every storage engine passes. It panics where an engine breaks a promise of the interface.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;

use crate::{Engine, Tree};

/// Larger than the largest record including its row's overhead.
const LARGE_VALUE_LEN: usize = 350 * 1_024 + 4_096;

/// Runs the suite. `open` returns a new, empty engine. `reopen` closes an engine and opens its data again, as the next
/// process would.
///
/// # Panics
/// When the engine does not conform.
pub fn run(open: &dyn Fn() -> Arc<dyn Engine>, reopen: &dyn Fn(Arc<dyn Engine>) -> Arc<dyn Engine>) {
    for case in [
        empty_trees_are_empty,
        puts_replace_and_removes_remove,
        scans_return_pairs_in_key_order,
        scans_longer_than_a_chunk_are_complete,
        dropped_trees_are_empty_when_opened_again,
        large_values_come_back,
        handles_with_the_same_name_share_a_tree,
        readers_see_complete_values_during_writes,
    ] {
        case(&*open());
    }
    a_clean_close_keeps_everything(open(), reopen);
}

fn tree(engine: &dyn Engine, name: &str) -> Arc<dyn Tree> {
    engine.tree(name).expect("tree opens")
}

fn write(tree: &dyn Tree, pairs: &[(&[u8], Option<&[u8]>)]) {
    let owned =
        |(key, value): &(&[u8], Option<&[u8]>)| (Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice));
    tree.write(&mut pairs.iter().map(owned)).expect("tree writes");
}

fn get(tree: &dyn Tree, key: &[u8]) -> Option<Bytes> {
    tree.get(key).expect("tree reads")
}

fn scan(tree: &dyn Tree, from: &[u8]) -> Vec<(Bytes, Bytes)> {
    tree.scan(from).collect::<Result<_, _>>().expect("tree scans")
}

fn keys(tree: &dyn Tree, from: &[u8]) -> Vec<Bytes> {
    scan(tree, from).into_iter().map(|(key, _)| key).collect()
}

fn empty_trees_are_empty(engine: &dyn Engine) {
    let tree = tree(engine, "a");
    assert_eq!(get(&*tree, b"k"), None);
    assert!(scan(&*tree, b"").is_empty());
    engine.drop_tree("never opened").expect("dropping nothing is no error");
}

fn puts_replace_and_removes_remove(engine: &dyn Engine) {
    let tree = tree(engine, "a");
    write(&*tree, &[(b"a", Some(b"1")), (b"b", Some(b"")), (b"c", Some(b"3"))]);
    write(&*tree, &[(b"a", Some(b"10")), (b"c", None), (b"d", None)]);
    assert_eq!(get(&*tree, b"a").as_deref(), Some(&b"10"[..]));
    assert_eq!(get(&*tree, b"b").as_deref(), Some(&b""[..]), "an empty value is a value");
    assert_eq!(get(&*tree, b"c"), None);
    assert_eq!(get(&*tree, b"d"), None);
    assert_eq!(keys(&*tree, b""), [&b"a"[..], b"b"]);
}

fn scans_return_pairs_in_key_order(engine: &dyn Engine) {
    let tree = tree(engine, "a");
    let sorted: [&[u8]; 7] = [b"\0", b"\0\0", b"\0\x01", b"\x0f\xff\xff", b"\x10", b"a", b"\xfe\xff\xff\xff"];
    let pairs: Vec<_> = sorted.iter().map(|key| (*key, Some(*key))).collect();
    write(&*tree, &pairs);
    assert_eq!(keys(&*tree, b""), sorted);
    for (index, from) in sorted.iter().enumerate() {
        assert_eq!(keys(&*tree, from), sorted[index..], "from a key that is there: {from:?}");
    }
    assert_eq!(keys(&*tree, b"\x0f"), sorted[3..], "from between two keys");
    assert!(keys(&*tree, b"\xfe\xff\xff\xff\0").is_empty(), "from after the last");
    assert!(scan(&*tree, b"").iter().all(|(key, value)| key == value));
}

fn scans_longer_than_a_chunk_are_complete(engine: &dyn Engine) {
    let tree = tree(engine, "a");
    let count = 3_000_u32;
    let pair = |number: u32| (Bytes::copy_from_slice(&number.to_be_bytes()), Some(Bytes::from(vec![7; 700])));
    tree.write(&mut (0..count).map(pair)).expect("tree writes");
    let expected: Vec<_> = (0..count).map(|number| number.to_be_bytes().to_vec()).collect();
    assert_eq!(keys(&*tree, b""), expected);
    assert_eq!(tree.scan(&2_990_u32.to_be_bytes()).count(), 10);
}

fn dropped_trees_are_empty_when_opened_again(engine: &dyn Engine) {
    let b = tree(engine, "b");
    write(&*b, &[(b"k", Some(b"of b"))]);
    let a = tree(engine, "a");
    write(&*a, &[(b"k", Some(b"of a"))]);
    drop(a);
    engine.drop_tree("a").expect("tree drops");
    assert_eq!(engine.tree_names().expect("trees are listed"), ["b"]);
    let a = tree(engine, "a");
    assert_eq!(get(&*a, b"k"), None);
    write(&*a, &[(b"k", Some(b"again"))]);
    assert_eq!(get(&*a, b"k").as_deref(), Some(&b"again"[..]));
    assert_eq!(get(&*b, b"k").as_deref(), Some(&b"of b"[..]));
}

fn large_values_come_back(engine: &dyn Engine) {
    let tree = tree(engine, "a");
    let large = |fill: u8| Bytes::from(vec![fill; LARGE_VALUE_LEN]);
    let key = |number: u8| Bytes::from(vec![number]);
    tree.write(&mut (0..8).map(|number| (key(number), Some(large(number))))).expect("tree writes");
    tree.write(&mut (0..8).step_by(2).map(|number| (key(number), Some(large(number + 100))))).expect("tree overwrites");
    let expected = |number: u8| large(if number.is_multiple_of(2) { number + 100 } else { number });
    assert!((0..8).all(|number| get(&*tree, &[number]) == Some(expected(number))));
    assert!(scan(&*tree, b"").iter().all(|(key, value)| *value == expected(key[0])));
}

fn handles_with_the_same_name_share_a_tree(engine: &dyn Engine) {
    let (one, other) = (tree(engine, "a"), tree(engine, "a"));
    write(&*one, &[(b"k", Some(b"v"))]);
    assert_eq!(get(&*other, b"k").as_deref(), Some(&b"v"[..]));
    write(&*other, &[(b"k", None)]);
    assert_eq!(get(&*one, b"k"), None);
    write(&*one, &[(b"k", Some(b"w"))]);
    assert_eq!(get(&*other, b"k").as_deref(), Some(&b"w"[..]));
}

/// A value that contains its round, repeated, so that a torn value is detected.
fn value_of_round(round: u64) -> Bytes {
    round.to_be_bytes().repeat(50).into()
}

fn round_of(value: &[u8]) -> u64 {
    let round = u64::from_be_bytes(value[..8].try_into().expect("eight bytes"));
    assert_eq!(value_of_round(round), value, "a value is whole");
    round
}

fn readers_see_complete_values_during_writes(engine: &dyn Engine) {
    const KEYS: u32 = 500;
    const ROUNDS: u64 = 40;
    let tree = tree(engine, "a");
    let last_round = AtomicU64::new(0);
    let write_round = |round: u64| {
        let pair = |number: u32| (Bytes::copy_from_slice(&number.to_be_bytes()), Some(value_of_round(round)));
        tree.write(&mut (0..KEYS).map(pair)).expect("tree writes");
        last_round.store(round, Ordering::Release);
    };
    write_round(0);
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for offset in [0, 3] {
            let (tree, done, last_round) = (&tree, &done, &last_round);
            scope.spawn(move || {
                while !done.load(Ordering::Acquire) {
                    let finished = last_round.load(Ordering::Acquire);
                    let number = (u32::try_from(finished).expect("small") * 7 + offset) % KEYS;
                    let value = get(&**tree, &number.to_be_bytes()).expect("every key stays");
                    assert!(round_of(&value) >= finished, "no pair is older than a finished write");
                    let scanned = scan(&**tree, b"");
                    assert_eq!(scanned.len(), KEYS as usize, "every key stays");
                    assert!(scanned.iter().all(|(_, value)| round_of(value) >= finished));
                }
            });
        }
        // Stop the readers even if writing fails.
        let written = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| (1..=ROUNDS).for_each(&write_round)));
        done.store(true, Ordering::Release);
        written.expect("writer writes");
    });
}

fn a_clean_close_keeps_everything(engine: Arc<dyn Engine>, reopen: &dyn Fn(Arc<dyn Engine>) -> Arc<dyn Engine>) {
    let pair = |number: u32| (Bytes::copy_from_slice(&number.to_be_bytes()), Some(value_of_round(u64::from(number))));
    let a = tree(&*engine, "a");
    a.write(&mut (0..1_000).map(pair)).expect("tree writes");
    write(&*tree(&*engine, "b"), &[(b"k", Some(b"of b"))]);
    drop(a);
    let engine = reopen(engine);
    let a = tree(&*engine, "a");
    let expected: Vec<_> = (0..1_000).map(pair).map(|(key, value)| (key, value.expect("put"))).collect();
    assert_eq!(scan(&*a, b""), expected);
    assert!(engine.tree_names().expect("trees are listed").contains(&"b".to_owned()), "before it is opened");
    assert_eq!(get(&*tree(&*engine, "b"), b"k").as_deref(), Some(&b"of b"[..]));
    engine.close().expect("engine closes");
    assert!(a.write(&mut (0..1).map(pair)).is_err(), "a closed engine takes no writes");
}
