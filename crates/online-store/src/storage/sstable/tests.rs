//! SSTables against a `BTreeMap`, and their golden bytes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use granary_types::WriteStamp;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use tempfile::TempDir;

use super::directory::Directory;
use super::reader::{Reference, Sstable};
use super::set::SstableSet;
use super::writer::SstableWriter;
use crate::storage::cell::{self, StoredCell};
use crate::storage::state_hash::StateHash;

const KEYS: u16 = 300;

fn directory() -> (TempDir, Directory) {
    let dir = TempDir::new().expect("is created");
    let directory = Directory::open(dir.path(), None).expect("opens");
    (dir, directory)
}

/// Some keys are prefixes of others.
fn key(number: u16) -> Bytes {
    [&(number / 2).to_be_bytes()[..], &vec![0; usize::from(number % 2)]].concat().into()
}

/// By key: the length of the row unless it is a tombstone, the age of the change, and whether a footer follows.
fn any_table() -> impl Strategy<Value = BTreeMap<u16, (Option<usize>, u8, bool)>> {
    let len = prop_oneof![200 => 0_usize..400, 20 => 4_000_usize..30_000, 1 => Just(300_000)];
    btree_map(0..KEYS, (prop::option::weighted(0.8, len), any::<u8>(), prop::bool::weighted(0.08)), 1..150)
}

fn check(set: &SstableSet, expected: &BTreeMap<Bytes, Bytes>, stride: usize) {
    for key in (0..=KEYS).map(key) {
        assert!(
            set.get(&key).expect("is read") == expected.get(&key).cloned().and_then(cell::unless_erased),
            "{key:?}"
        );
    }
    assert!(set.scan_after(&[]).expect("is read").map(|pair| pair.expect("is read")).eq(expected.clone()));
    let (mut skipping, mut position) = (set.scan_after(&[]).expect("is read"), Bytes::new());
    for skipped in (0..=KEYS).step_by(stride).map(key) {
        position = position.max(skipped);
        let next = expected.clone().into_iter().find(|(key, _)| *key > position);
        skipping.skip_past(&position).expect("is read");
        for scan in [&mut skipping, &mut set.scan_after(&position).expect("is read")] {
            assert!(scan.next().transpose().expect("is read") == next, "after {position:?}");
        }
        position = next.map_or(position, |(key, _)| key);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn a_set_has_the_newest_value_of_each_key(
        tables in vec(any_table(), 1..4), stride in 3_usize..90,
        cache_bytes in prop::sample::select(&[0, 100, 1 << 20][..]),
    ) {
        let ((_dir, directory), mut pairs, mut written) = (directory(), Vec::new(), Vec::new());
        directory.usage.index_bytes_max.store(cache_bytes, Relaxed);
        for (position, table) in (0..).zip(tables) {
            let mut writer = SstableWriter::create(&directory)?;
            for (number, (len, age, has_footer)) in table {
                let (key, stamp) = (key(number), WriteStamp(2_000 - 4 * u64::from(age) + position));
                let cell = len.map(|len| StoredCell::of_windows(vec![age; len].into(), stamp).encode(&key));
                let value = cell.unwrap_or(cell::tombstone(stamp));
                writer.add(&key, &value)?;
                has_footer.then(|| writer.finish()).transpose()?;
                pairs.push((stamp, (key, value)));
            }
            written.extend(writer.finish()?);
        }
        pairs.sort();
        let expected = pairs.into_iter().map(|(_, pair)| pair).collect();
        let reopened = written.iter().map(|table| Sstable::open(&directory, table.reference).map(Arc::new));
        for tables in [reopened.collect::<Result<_, _>>()?, written] {
            check(&SstableSet::new(tables, StateHash::default()), &expected, stride);
            prop_assert!(directory.usage.index_bytes.load(Relaxed) <= 20 * cache_bytes);
        }
        prop_assert_eq!(directory.usage.index_bytes.load(Relaxed), 0);
    }
}

#[test]
fn appends_do_not_change_what_earlier_snapshots_refer_to() {
    let ((_dir, directory), value) = (directory(), cell::tombstone(WriteStamp(1)));
    let mut writer = SstableWriter::create(&directory).expect("is created");
    let append = |number| writer.add(&key(number), &value).and_then(|()| writer.finish()).expect("is written");
    let tables: Vec<_> = (0..100).filter_map(append).collect();
    for (count, table) in (1..).zip(&tables) {
        let table = Arc::new(Sstable::open(&directory, table.reference).expect("opens"));
        let scan = SstableSet::new(vec![table], StateHash::default()).scan_after(&[]).expect("is read");
        assert!(scan.map(|pair| pair.expect("is read").0).eq((0..count).map(key)));
    }
    assert!(tables[99].file_len() < 3 * 100 * tables[0].file_len(), "a footer does not repeat all earlier ones");
    assert!(writer.add(&key(99), &value).is_err(), "not in order");
}

#[test]
fn an_sstable_has_its_golden_bytes() {
    let (dir, directory) = directory();
    let mut writer = SstableWriter::create(&directory).expect("is created");
    for (key, stamp) in [(b"a", 5), (b"b", 6)] {
        writer.add(key, &cell::tombstone(WriteStamp(stamp))).expect("is added");
    }
    let (table, mut reference) = (writer.finish().expect("is written").expect("has pairs"), Vec::new());
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let block = "01610805000000000000000162080600000000000000";
    let index = "03c5d0ca01621400000000000000001600000073b95e57e06951aa";
    let footer = "000000000000000000000000000000000000000001621416000000000000001b000000942edf532b437ffb";
    assert_eq!(
        hex(&std::fs::read(dir.path().join("000000000001.sst")).expect("exists")),
        [block, index, footer].concat()
    );
    table.reference.encode(&mut reference);
    assert_eq!(
        hex(&reference),
        "010000000000000031000000000000002b00000081b704bcf56024491200000000000000060000000000000001"
    );
    assert_eq!(Reference::decode(reference.try_into().expect("has its length")), table.reference);
}
