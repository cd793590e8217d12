//! The control state of feature views.

use granary_proto::internal::ViewCommand;
use granary_proto::internal::shard_command::Command;
use granary_proto::internal::view_command::Change;
use granary_proto::v1::{Expression, WindowAggregate, WindowView};

use crate::commands::{apply, batch_within, encode, fresh, key, open_slots, put, snapshot};

#[test]
fn a_snapshot_keeps_the_events_that_are_not_delivered() {
    let one = Expression { sql: "1".to_owned(), variables: Vec::new(), type_name: "Integral".to_owned() };
    let view = WindowView {
        source_id: key("a").feature_group,
        keys: vec![one.clone()],
        arguments: vec![one],
        aggregates: vec![WindowAggregate { function: "count".to_owned(), window_seconds: 60, ..Default::default() }],
        ..Default::default()
    };
    let command = |change| encode(Command::View(ViewCommand { view: 99, change: Some(change), ..Default::default() }));
    let puts = batch_within(0, 1, (1..=600).map(|id| put(id, "a", 1)).collect());
    let entries = [open_slots(), command(Change::Open(view)), puts, command(Change::TrimOutbox(10))];
    let ((_, store), (_, restored)) = (fresh(), fresh());
    for (entry, index) in entries.iter().zip(1..) {
        apply(&store, index, entry);
    }
    restored.restore(4, false, &mut snapshot(&store).as_slice()).expect("is restored");
    assert!(restored.outbox_after(0, 1_000).events.iter().map(|event| event.sequence).eq(11..=600));
    assert_eq!(restored.outbox_after(0, 1_000).events, store.outbox_after(0, 1_000).events);
}
