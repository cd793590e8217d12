//! The control state of feature views.

use bytes::Bytes;
use granary_proto::internal::RowStatus as Status;
use granary_proto::internal::shard_command::Command;
use granary_proto::internal::view_command::Change;
use granary_proto::internal::{
    AddEvents, ForwardedEvents, ListCells, RecordKey, SweepCells, ViewCommand, WriteV12 as Write,
};
use granary_proto::v1::{Expression, WindowAggregate, WindowView};

use crate::commands::{apply, batch_within, encode, fresh, key, open_slots, put, snapshot};

fn command(view: u32, change: Change) -> Bytes {
    encode(Command::View(ViewCommand { view, change: Some(change), ..Default::default() }))
}

fn open_view(id: u32, source_id: u32) -> Bytes {
    let one = Expression { sql: "1".to_owned(), variables: Vec::new(), type_name: "Integral".to_owned() };
    let view = WindowView {
        source_id,
        keys: vec![one.clone()],
        arguments: vec![one],
        aggregates: vec![WindowAggregate { function: "count".to_owned(), window_seconds: 60, ..Default::default() }],
        ..Default::default()
    };
    command(id, Change::Open(view))
}

#[test]
fn a_snapshot_keeps_the_events_that_are_not_delivered() {
    let puts = batch_within(0, 1, (1..=600).map(|id| put(id, "a", 1)).collect());
    let entries = [open_slots(), open_view(99, key("a").feature_group), puts, command(99, Change::TrimOutbox(10))];
    let ((_, store), (_, restored)) = (fresh(), fresh());
    for (entry, index) in entries.iter().zip(1..) {
        apply(&store, index, entry);
    }
    restored.restore(4, &mut snapshot(&store).as_slice()).expect("is restored");
    assert!(restored.outbox_after(0, 1_000).events.iter().map(|event| event.sequence).eq(11..=600));
    assert_eq!(restored.outbox_after(0, 1_000).events, store.outbox_after(0, 1_000).events);
}

#[test]
fn a_full_outbox_gives_gaps_only_to_the_views_of_the_source_whose_events_it_drops() {
    let (busy, quiet, (_, store)) = (1, 2, fresh());
    let views = [(97, busy), (98, busy), (99, quiet)];
    let mut entries = vec![open_slots()];
    for (view, source) in views {
        entries.extend([open_view(view, source), command(view, Change::SetReady(i64::MIN))]);
    }
    // With this budget the outbox has 1 MiB, which is room for three large rows.
    let large = |id| Write { feature_group: busy, online: false, row: vec![0_u8; 300_000].into(), ..put(id, "a", 1) };
    let small = Write { feature_group: quiet, ..put(2, "a", 1) };
    entries.push(batch_within(4 << 20, 1, vec![large(1), small, large(3), large(4), large(5)]));
    for (entry, index) in entries.iter().zip(1..) {
        apply(&store, index, entry);
    }
    let page = store.outbox_after(0, 10);
    assert_eq!(page.events.iter().map(|event| event.sequence).collect::<Vec<_>>(), [2, 3, 4, 5]);

    // What the forwarder sends to every shard.
    let gaps = page.dropped.into_keys().collect();
    let batches = vec![ForwardedEvents { source_shard: 1, last_sequence: 1, events: Vec::new(), gaps }];
    apply(&store, 100, &command(0, Change::AddEvents(AddEvents { batches })));
    let status = |view| store.read(&RecordKey { is_view: true, feature_group: view, ..key("1") }, &[]).status();
    assert_eq!(views.map(|(view, _)| status(view)), [Status::ViewNotReady, Status::ViewNotReady, Status::NotFound]);
}

#[test]
fn a_put_to_a_view_is_refused_or_swept() {
    let (view, (_, store)) = (key("early").feature_group, fresh());
    let put_of = |id, record| batch_within(0, 1, vec![put(id, record, 1)]);
    for (entry, index) in [open_slots(), put_of(1, "early"), open_view(view, 99), put_of(2, "late")].iter().zip(1..) {
        apply(&store, index, entry);
    }
    let statuses = || ["early", "late"].map(|record| store.read(&key(record), &[]).status());
    assert_eq!(statuses(), [Status::Found, Status::NotFound]);
    let sweep = SweepCells { cells: Vec::new(), ends_rebuild: true };
    let listed = store.list_view_cells(view, ListCells { after: None, for_sweep: Some(sweep.clone()) });
    apply(&store, 5, &command(view, Change::Sweep(SweepCells { cells: listed.expect("a list").cells, ..sweep })));
    assert_eq!(statuses(), [Status::NotFound; 2]);
}
