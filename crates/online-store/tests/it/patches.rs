//! Random puts, patches, deletes, loads and expiries, late and out of order, against the rule of a record.

use granary_online_store::ShardStore;
use granary_proto::internal::shard_command::Command;
use granary_proto::internal::write::{Delete, Expiry, Kind, Patch, Put, Update};
use granary_proto::internal::write_outcome::Status;
use granary_proto::internal::{LoadPiece, LoadedRow, NamedFeatures, Write, WriteBatch, WriteOutcome};
use granary_proto::v12::wrap;
use granary_row::{PatchedRow, RowView};
use granary_types::{FeatureOrdinal, FeatureType};
use proptest::prelude::*;

use crate::commands::{EPOCH, SLOT, apply, encode, fresh, open_slots, put_row, read};

const SECOND: u64 = 1_000_000_000;
/// Feature 0 stands for the key and the event time.
const FEATURES: u16 = 4;

#[derive(Debug, Clone)]
struct Event {
    time: i64,
    ttl: Option<u32>,
    /// The features that it sets, each with whether it has a value. A delete has none.
    sets: Vec<(u16, bool)>,
    is_patch: bool,
    is_loaded: bool,
}

fn any_event() -> impl Strategy<Value = Event> {
    let features = prop::collection::vec((any::<bool>(), prop::bool::weighted(0.8)), usize::from(FEATURES) - 1);
    (0..12_i64, prop::option::of(1..30_u32), 0..8_u8, features, prop::bool::weighted(0.3)).prop_map(
        |(time, ttl, kind, features, is_loaded)| {
            let named = (1..).zip(features).filter(|(_, (is_named, _))| kind < 3 || *is_named);
            let sets = [(0, true)].into_iter().chain(named.map(|(feature, (_, has_value))| (feature, has_value)));
            Event {
                time,
                ttl,
                sets: sets.filter(|_| kind > 0).collect(),
                is_patch: kind >= 3,
                is_loaded: is_loaded && kind > 0,
            }
        },
    )
}

/// The rule: the number of the event whose value a feature has at a time.
fn expected(events: &[Event], feature: u16, now: i64, look_back: Option<u64>) -> Option<String> {
    let sets = |event: &Event| !event.is_patch || event.sets.iter().any(|(it, _)| *it == feature);
    let (number, event) =
        events.iter().enumerate().filter(|(_, it)| sets(it)).max_by_key(|(number, it)| (it.time, *number))?;
    let is_fresh = event.ttl.is_none_or(|ttl| now < event.time + i64::from(ttl))
        && look_back.is_none_or(|seconds| now - event.time <= seconds.cast_signed());
    (is_fresh && event.sets.contains(&(feature, true))).then(|| number.to_string())
}

fn served(store: &ShardStore, now: i64, look_back: Option<u64>) -> Vec<Option<String>> {
    let found = read(store, "r");
    let (put_time, patches) = found.events().expect("valid");
    let values = PatchedRow { put_time, patches: &patches, row: &found.row };
    let now = i128::from(now) * i128::from(SECOND);
    let row = (!found.row.is_empty()).then(|| values.served(look_back, now, |_| false).expect("a row")).flatten();
    let value = |feature| Some(RowView::open(row.as_ref()?).expect("a row").value(FeatureOrdinal(feature))?.text());
    (0..FEATURES).map(value).collect()
}

fn write(id: usize, time: i64, texts: &[(u16, &str)], ttl: Option<u32>, kind: Kind) -> Write {
    Write { kind: Some(kind), ..wrap(put_row(id as u128, time, texts, ttl)) }
}

fn run(store: &ShardStore, now: u64, write: Write) -> WriteOutcome {
    let batch = WriteBatch { stamp: now, writes: vec![write], change_log_budget: 0 };
    apply(store, store.status().applied_index + 1, &encode(Command::Write(batch)))[0]
}

fn patch(ordinals: &[u32], is_update: bool) -> Kind {
    let named = Some(NamedFeatures { ordinals: ordinals.to_vec(), ..NamedFeatures::default() });
    Kind::Patch(Patch { named, is_update, needs_others: false })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn each_feature_has_the_newest_event_that_sets_it(events in prop::collection::vec(any_event(), 1..14), look_back in prop::option::of(0..30_u64)) {
        let (_tree, store) = fresh();
        apply(&store, 1, &open_slots());
        for (number, event) in events.iter().enumerate() {
            let (text, now) = (number.to_string(), 12 + number as i64);
            let texts: Vec<_> = event.sets.iter().filter(|it| it.1).map(|it| (it.0, text.as_str())).collect();
            let (ordinals, stamp) = (Vec::from_iter(event.sets.iter().map(|it| u32::from(it.0))), now.cast_unsigned() * SECOND);
            let kind = match (event.is_patch, event.sets.is_empty()) {
                (true, _) => patch(&ordinals, false),
                (_, true) => Kind::Delete(Delete { is_hard: false }),
                _ => Kind::Put(Put {}),
            };
            let write = write(number, event.time, &texts, event.ttl, kind);
            if event.is_loaded {
                let Write { record, row, event_seconds, .. } = write;
                let rows = vec![LoadedRow { slot: SLOT, epoch: EPOCH, record, event_seconds, event_nanos: 0, stamp, row }];
                let patched_features = if event.is_patch { ordinals } else { Vec::new() };
                let piece = LoadPiece { stamp, feature_group: 1, rows, patched_features, heeds_all_deletes: true, ..LoadPiece::default() };
                for _ in 0..2 {
                    apply(&store, store.status().applied_index + 1, &encode(Command::Load(piece.clone())));
                }
            } else {
                prop_assert!(matches!(run(&store, stamp, write).status(), Status::Applied | Status::Superseded));
            }
            let found = read(&store, "r");
            let (put_time, patches) = found.events().expect("valid");
            let expiry = PatchedRow { put_time, patches: &patches, row: &found.row }.expires_at();
            if !found.row.is_empty() && expiry.is_some_and(|it| it.seconds() <= now) {
                let kind = Kind::Expiry(Expiry { changed_at: found.stamp.max(found.details().patched_at) });
                prop_assert_eq!(run(&store, stamp, self::write(100 + number, now, &[], None, kind)).status(), Status::Applied);
                prop_assert!(read(&store, "r").details().expired);
            }
            let wanted: Vec<_> = (0..FEATURES).map(|it| expected(&events[..=number], it, now, look_back)).collect();
            prop_assert_eq!(served(&store, now, look_back), wanted, "after event {}", number);
        }
        store.checkpoint().expect("is written");
        store.scrub().expect("the cells match the state hash");
    }
}

#[test]
fn an_update_needs_its_record_and_without_a_time_counts_from_its_write() {
    let (_tree, store) = fresh();
    apply(&store, 1, &open_slots());
    let timeless = |id, kind: fn(Option<NamedFeatures>) -> Kind| {
        let named =
            NamedFeatures { ordinals: vec![1], time_type: Some(FeatureType::String as u32), protected: Vec::new() };
        write(id, 0, &[(1, "new")], None, kind(Some(named)))
    };
    let native = |named| Kind::Patch(Patch { named, is_update: true, needs_others: false });
    assert_eq!(run(&store, 20 * SECOND, timeless(1, native)).status(), Status::NoRecord);
    run(&store, 20 * SECOND, write(2, 10, &[(1, "old"), (2, "old")], Some(60), Kind::Put(Put {})));
    assert_eq!(run(&store, 30 * SECOND, timeless(3, native)).status(), Status::Applied);
    let text = |text: &str| Some(text.to_owned());
    assert_eq!(served(&store, 75, None)[1..3], [text("new"), None], "each value has its own 60 seconds");
    assert_eq!(served(&store, 90, None)[1], None);

    let late = run(&store, 31 * SECOND, write(4, 20, &[], None, Kind::Delete(Delete { is_hard: false })));
    assert_eq!((late.status(), late.newer_event_seconds), (Status::Superseded, Some(30)));
    assert_eq!(served(&store, 31, None)[1..3], [text("new"), None]);
    let hard = run(&store, 32 * SECOND, write(5, 20, &[], None, Kind::Delete(Delete { is_hard: true })));
    assert_eq!(hard.status(), Status::StaleHardDelete);

    run(&store, 33 * SECOND, write(6, 25, &[(2, "late")], None, patch(&[2], true)));
    assert_eq!(run(&store, 40 * SECOND, timeless(7, |named| Kind::Update(Update { named }))).status(), Status::Applied);
    let renewed = read(&store, "r");
    assert_eq!(
        (renewed.event_seconds, renewed.details().patches.len()),
        (30, 0),
        "SageMaker's update keeps the time of its record"
    );
    assert_eq!(served(&store, 89, None)[1..3], [text("new"), text("late")]);
}
