//! Write stamps are whole microseconds apart.

use granary_proto::internal::WriteKind;
use granary_proto::internal::write_outcome::Status;

use crate::commands::{apply, batch, delete, fresh, open_slots, put, read, seal, statuses};

#[test]
fn writes_of_one_entry_are_microseconds_apart() {
    let (_tree, store) = fresh();
    apply(&store, 1, &open_slots());
    apply(&store, 2, &batch(10_000_999, vec![put(1, "r", 5)]));
    // A seal's stamp is no whole microsecond.
    apply(&store, 3, &seal(10_004_321));
    let writes = vec![
        put(3, "r", 5),
        put(3, "r", 5),
        delete(4, "r", 5, WriteKind::SoftDelete),
        put(5, "r", 4),
        delete(6, "r", 5, WriteKind::HardDelete),
        put(7, "r", 3),
    ];
    let outcomes = apply(&store, 4, &batch(10_004_400, writes));
    assert_eq!(
        statuses(&outcomes),
        [Status::Applied, Status::Duplicate, Status::Applied, Status::Superseded, Status::Applied, Status::Applied]
    );
    let stamps: Vec<_> = outcomes.iter().map(|outcome| outcome.stamp).collect();
    assert_eq!(stamps, [10_005_000, 10_005_000, 10_006_000, 10_007_000, 10_008_000, 10_009_000]);
    // The next leader's clock is behind.
    let next = apply(&store, 5, &batch(7, vec![put(8, "r", 3), put(9, "r", 3)]));
    assert_eq!(next.iter().map(|outcome| outcome.stamp).collect::<Vec<_>>(), [10_010_000, 10_011_000]);
    assert_eq!(read(&store, "r").stamp, 10_011_000);
    let late = apply(&store, 6, &batch(20_000_999, vec![put(10, "r", 3)]));
    assert_eq!(late[0].stamp, 20_000_000, "truncated to the microsecond, like write_time");
}
