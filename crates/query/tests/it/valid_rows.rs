//! What a query for a record's latest row relies on: SQL leaves out reverted events and outdated markers of expiries, and orders
//! event times as instants.

use std::time::Duration;

use granary_offline_store::Operation;
use granary_types::{Ttl, TtlUnit, WriteStamp};

use crate::fixture::{Event, Fixture, Imported, put};

/// A put at an hour of January 1, with a time to live in hours unless that is 0.
fn event(stamp: u64, id: &str, hour: u32, ttl_hours: u32) -> Event {
    let (age, time) = (stamp.to_string(), format!("2024-01-01T{hour:02}:00:00Z"));
    let ttl = (ttl_hours > 0).then_some(Ttl { unit: TtlUnit::Hours, value: ttl_hours });
    Event { stamp: stamp * 1_000, ttl, ..put(&[("id", id), ("age", &age), ("event_time", &time)]) }
}

fn expiry(stamp: u64, id: &str, hour: u32) -> Event {
    Event { operation: Operation::Expire, ..event(stamp, id, hour, 0) }
}

fn revert(stamp: u64, id: &str, hour: u32, reverted: u64) -> Event {
    let operation = Operation::Revert { stamp: WriteStamp(reverted * 1_000), is_deleted: true };
    Event { operation, ..event(stamp, id, hour, 0) }
}

/// The rows of a table as `<identifier><hour><first letter of the operation>`.
async fn rows(fixture: &mut Fixture, from: &str) -> String {
    let row = "id || substr(event_time, 12, 2) || left(granary_operation, 1)";
    fixture.sql(&format!("SELECT {row} AS row FROM {from} ORDER BY row")).await.expect(from).concat().join(" ")
}

#[tokio::test]
async fn the_marker_of_an_expiry_is_left_out_if_a_late_event_has_kept_its_record_alive() {
    let mut fixture = Fixture::new().await;
    let expired = ["a", "b", "c", "d", "e", "f"].into_iter().flat_map(|id| [event(1, id, 2, 4), expiry(2, id, 6)]);
    fixture.append("customers", expired.collect()).await;
    let late = vec![
        // Older than the put that has expired, so its longer life does not matter.
        event(3, "a", 1, 0),
        // Expires in turn, and is then outlived too.
        event(3, "b", 3, 4),
        expiry(4, "b", 7),
        event(5, "b", 4, 4),
        // Ends at the same moment as the first put.
        event(3, "c", 5, 1),
        event(3, "d", 7, 4),
        event(3, "e", 3, 0),
        revert(4, "e", 3, 3),
        // The revert has restored the put, which has then expired once more.
        expiry(5, "e", 6),
        // The put was reverted, or the retention has removed it.
        event(1, "g", 2, 4),
        expiry(2, "g", 6),
        revert(3, "g", 2, 1),
        expiry(2, "h", 6),
    ];
    fixture.append("customers", late).await;
    let imported = Imported { id: "f", time: "2024-01-01T06:00:00Z", ..Imported::default() };
    fixture.import("customers", "late.parquet", &[imported]).await;
    let expected = "a01p a02p a06e b02p b03p b04p c02p c05p c06e d02p d06e d07p e02p e06e f02p f06p";
    assert_eq!(rows(&mut fixture, "customers").await, expected);
    assert_eq!(rows(&mut fixture, "customers WHERE is_deleted AND age IS NULL").await, "a06e c06e d06e e06e");
    assert_eq!(rows(&mut fixture, "customers WHERE event_time LIKE '%T06%' AND id < 'c'").await, "a06e");
    assert_eq!(rows(&mut fixture, r#""customers$raw" WHERE id = 'b'"#).await, "b02p b03p b04p b06e b07e");
    for filter in
        ["age > 0 AND is_deleted", "id = 'a' AND NOT (age = 9) AND is_deleted", "id = NULL AND NOT is_deleted"]
    {
        assert_eq!(rows(&mut fixture, &format!("customers WHERE {filter}")).await, "", "{filter}");
    }

    let plan = fixture.sql("EXPLAIN SELECT * FROM customers WHERE NOT is_deleted AND age > 0").await.expect("a plan");
    assert_eq!(plan.concat().concat().matches("last_value").count(), 0, "live rows need no search for markers");
}

#[tokio::test]
async fn a_scan_must_evaluate_a_condition_once() {
    let mut fixture = Fixture::new().await;
    fixture.append("customers", vec![event(1, "a", 1, 0), event(2, "b", 5, 0)]).await;
    let plan = fixture.sql(r#"EXPLAIN SELECT id FROM "customers$raw" WHERE age <> 12345"#).await.expect("a plan");
    let plan = plan.concat().concat();
    let (_, predicate) = plan.split_once(", predicate=").expect("a scan with a predicate");
    let predicate = predicate.split(", ").next().unwrap_or_default();
    assert_eq!(predicate.matches("12345").count(), 1, "{plan}");
}

#[tokio::test]
async fn reverted_events_and_their_markers_are_left_out_whoever_rewrites_the_files() {
    let mut fixture = Fixture::new().await;
    let events = vec![event(1, "a", 1, 0), event(2, "a", 5, 0), event(2, "b", 5, 0), event(3, "a", 6, 0)];
    fixture.append("customers", events).await;
    fixture.append("customers", vec![event(4, "a", 7, 0), revert(5, "a", 5, 2), revert(6, "a", 7, 4)]).await;
    fixture.append("customers", vec![event(7, "a", 3, 0)]).await;
    let expected = "a01p a03p a06p b05p";
    assert_eq!(rows(&mut fixture, "customers").await, expected);
    assert_eq!(fixture.sql("SELECT count(*), sum(age) FROM customers").await.expect("a row"), [["4", "13"]]);
    assert_eq!(rows(&mut fixture, "customers FOR VERSION AS OF 1").await, "a01p a05p a06p b05p");
    assert_eq!(rows(&mut fixture, r#""customers$raw""#).await, "a01p a03p a05p a05r a06p a07p a07r b05p");

    fixture.compact_under_first_release("customers").await;
    assert_eq!(rows(&mut fixture, "customers").await, expected);
}

#[tokio::test]
async fn texts_of_event_times_are_ordered_as_instants_whatever_their_digits() {
    let mut fixture = Fixture::new().await;
    let event = |(stamp, seconds): (u64, &str)| {
        let (age, time) = (stamp.to_string(), format!("2024-01-01T00:00:{seconds}Z"));
        Event { stamp: stamp * 1_000, ..put(&[("id", "a"), ("age", &age), ("event_time", &time)]) }
    };
    fixture.append("customers", (1..).zip(["00", "00.000000000", "00.5", "01"]).map(event).collect()).await;
    for (sql, ages) in [
        ("SELECT age FROM customers ORDER BY event_time DESC, write_time DESC", "4 3 2 1"),
        (
            "SELECT age FROM (SELECT *, row_number() OVER (PARTITION BY id, event_time ORDER BY write_time DESC) AS n \
             FROM customers) WHERE n = 1 ORDER BY age",
            "2 3 4",
        ),
        ("SELECT rank() OVER (ORDER BY event_time) FROM customers ORDER BY age", "1 1 3 4"),
        (
            "SELECT b.age FROM customers a JOIN customers b ON a.event_time < b.event_time WHERE a.age = 1 ORDER BY 1",
            "3 4",
        ),
        ("SELECT array_to_string(array_agg(age ORDER BY event_time, age), ' ') FROM customers", "1 2 3 4"),
    ] {
        assert_eq!(fixture.sql(sql).await.expect(sql).concat().join(" "), ages, "{sql}");
    }
}

#[tokio::test]
async fn the_latest_row_goes_by_fractional_event_times_that_a_double_cannot_tell_apart() {
    let mut fixture = Fixture::new().await;
    let event = |(stamp, time): (u64, &str)| {
        let values = vec![("id", "a".to_owned()), ("value", stamp.to_string()), ("event_time", time.to_owned())];
        Event { operation: Operation::Put, stamp: stamp * 1_000, ttl: None, values }
    };
    let times = ["1700000000.00000005", "1700000000.00000005", "1700000000.00000001"];
    fixture.append("readings", (1..).zip(times).map(event).collect()).await;
    let order = "ORDER BY event_time DESC, api_invocation_time DESC, write_time DESC";
    for sql in [
        format!("SELECT value FROM readings {order} LIMIT 1"),
        format!("SELECT DISTINCT ON (id) value FROM readings {}", order.replace("BY", "BY id,")),
        format!("SELECT first_value(value {order}) FROM readings"),
        format!(
            "SELECT value FROM (SELECT *, row_number() OVER (PARTITION BY id {order}) AS n FROM readings r) WHERE n = 1"
        ),
    ] {
        assert_eq!(fixture.sql(&sql).await.expect(&sql), [["2.0"]], "{sql}");
    }
}

#[tokio::test]
async fn a_late_event_does_not_stand_in_for_the_newer_event_that_retention_has_removed() {
    let mut fixture = Fixture::new().await;
    fixture.append("customers", vec![event(1, "a", 5, 0)]).await;
    let mut table = fixture.table("customers").await;
    table.set_retention(Duration::from_hours(24)).await.expect("a retention");
    assert_eq!(table.apply_retention().await.expect("a removal"), 1);
    fixture.append("customers", vec![event(2, "a", 3, 0), event(3, "b", 6, 0)]).await;
    assert_eq!(rows(&mut fixture, "customers").await, "b06p");
    assert_eq!(rows(&mut fixture, r#""customers$raw""#).await, "a03p b06p");
    let mut table = fixture.table("customers").await;
    table.set_retention(Duration::ZERO).await.expect("no retention");
    assert_eq!(rows(&mut fixture, "customers").await, "b06p");
    fixture.append("customers", vec![event(4, "a", 5, 0)]).await;
    fixture.table("customers").await.note_reload().await.expect("a commit");
    assert_eq!(rows(&mut fixture, "customers").await, "a03p a05p b06p");
}
