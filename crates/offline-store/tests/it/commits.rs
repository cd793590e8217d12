//! Commits are made exactly once, whether they are repeated, concurrent, or lose their responses (CP-1, CP-2).

use std::sync::Arc;

use granary_offline_store::{CommitOutcome, Error, OffsetMove, Options, Warehouse};
use granary_test_object_store::{ALWAYS, Fault, FaultyStore, is_commit};
use url::Url;

use crate::support::{append, group, memory_warehouse, sequences, set_property, simple, stream, warehouse};

#[tokio::test]
async fn a_commit_moves_the_offsets_of_all_its_streams() {
    let warehouse = memory_warehouse().await;
    let group = group();
    let mut table = warehouse.table(&group).await.expect("a table");
    let streams = [stream(1), stream(2)];
    assert_eq!(table.offsets(&streams).await.expect("offsets")[&stream(1)], 0);
    let files = table
        .write_files(vec![simple(&group, stream(1), 4, "a", 8), simple(&group, stream(2), 9, "a", 8)])
        .await
        .expect("files");
    assert_eq!(files.len(), 1, "streams share a file");
    let moves =
        [OffsetMove { stream: stream(1), expected: 0, new: 4 }, OffsetMove { stream: stream(2), expected: 0, new: 9 }];
    assert_eq!(table.append(&files, &moves).await.expect("a commit"), CommitOutcome::Committed(1));
    let offsets = table.offsets(&streams).await.expect("offsets");
    assert_eq!((offsets[&stream(1)], offsets[&stream(2)]), (4, 9));

    // A repeated commit is recognized. One with only some of the streams, or from another offset, is refused.
    assert_eq!(table.append(&files, &moves).await.expect("looked up"), CommitOutcome::AlreadyCommitted);
    let ahead = [OffsetMove { stream: stream(1), expected: 5, new: 6 }];
    assert_eq!(table.append(&files, &ahead).await.expect("looked up"), CommitOutcome::Conflict);
    let half = [moves[0], OffsetMove { stream: stream(2), expected: 9, new: 10 }];
    assert_eq!(table.append(&files, &half).await.expect("looked up"), CommitOutcome::Conflict);
    assert_eq!(sequences(&mut table).await, [4, 9]);
}

#[tokio::test]
async fn a_writer_follows_flushes_without_loading_files_and_loads_all_other_commits() {
    let (store, group) = (FaultyStore::default(), group());
    let warehouse = warehouse(Arc::new(store.clone())).await;
    let [mut table, mut other] =
        [warehouse.table(&group).await, warehouse.table(&group).await].map(|it| it.expect("a table"));
    for new in 1..=6 {
        let before = store.requests.borrow().all;
        table.follow_flushes().await.expect("followed");
        let files = table.write_files(vec![simple(&group, stream(1), new, "a", 8)]).await.expect("files");
        let outcome = table.append(&files, &[OffsetMove { stream: stream(1), expected: new - 1, new }]).await;
        assert!(matches!(outcome, Ok(CommitOutcome::Committed(_))), "{outcome:?}");
        table.follow_flushes().await.expect("followed");
        assert_eq!(table.durable_offsets(&[stream(1)]).await.expect("offsets")[&stream(1)], new);
        if new == 3 {
            assert_eq!((table.version(), store.requests.borrow().all - before), (0, 6));
            other.refresh().await.expect("refreshed");
            assert_eq!(crate::optimize::rewrite(&mut other).await.expect("optimized").removed_files, 3);
            table.follow_flushes().await.expect("followed");
            assert_eq!(table.version(), 4);
            set_property(&mut other, "team", Some("risk")).await;
            table.follow_flushes().await.expect("followed");
            assert_eq!(table.version(), 5);
        }
    }
    assert_eq!(sequences(&mut table).await, [1, 2, 3, 4, 5, 6]);
    warehouse.check_witness(&group, Some(&table)).await.expect("the checksum over the commits holds");
}

#[tokio::test]
async fn one_of_several_concurrent_writers_commits() {
    let warehouse = memory_warehouse().await;
    let group = group();
    let mut tables = Vec::new();
    for _ in 0..4 {
        tables.push(warehouse.table(&group).await.expect("a table"));
    }
    for round in 0..5_u64 {
        let from = round * 3;
        let attempts = tables.iter_mut().enumerate().map(|(index, table)| {
            // Concurrent writers flush different numbers of events, so each goes a different way past `from`.
            let until = from + 3 - u64::try_from(index % 2).expect("small");
            let rows = (from + 1..=until).map(|sequence| simple(&group, stream(1), sequence, "a", 8)).collect();
            append(table, from, rows)
        });
        let outcomes = futures::future::join_all(attempts).await;
        let committed = |outcome: &Result<CommitOutcome, Error>| matches!(outcome, Ok(CommitOutcome::Committed(_)));
        assert_eq!(outcomes.iter().filter(|outcome| committed(outcome)).count(), 1, "{outcomes:?}");
        assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
        // Whichever writer has won, the stream continues at the end of a round.
        let offset = tables[0].offsets(&[stream(1)]).await.expect("offsets")[&stream(1)];
        if offset < from + 3 {
            let rows = vec![simple(&group, stream(1), from + 3, "a", 8)];
            append(&mut tables[0], offset, rows).await.expect("the rest");
        }
    }
    assert_eq!(sequences(&mut tables[0]).await, (1..=15).collect::<Vec<i64>>());
}

#[tokio::test]
async fn streams_can_be_committed_independently() {
    let warehouse = memory_warehouse().await;
    let group = group();
    let mut tables = Vec::new();
    for _ in 0..4 {
        tables.push(warehouse.table(&group).await.expect("a table"));
    }
    let attempts = tables.iter_mut().zip(1..).map(|(table, shard)| {
        let rows = vec![simple(&group, stream(shard), u64::from(shard), "a", 8)];
        append(table, 0, rows)
    });
    for outcome in futures::future::join_all(attempts).await {
        assert!(matches!(outcome, Ok(CommitOutcome::Committed(_))), "{outcome:?}");
    }
    assert_eq!(sequences(&mut tables[0]).await, [1, 2, 3, 4]);
}

#[tokio::test]
async fn a_commit_with_a_lost_response_is_not_repeated() {
    let store = FaultyStore::default();
    let warehouse = warehouse(Arc::new(store.clone())).await;
    let group = group();

    store.inject(Fault::LoseResponse, is_commit, 0..1);
    let mut table = warehouse.table(&group).await.expect("a table, though the answer to its creation was lost");
    assert_eq!(table.version(), 0);

    store.inject(Fault::LoseResponse, is_commit, 0..1);
    let outcome = append(&mut table, 0, vec![simple(&group, stream(1), 1, "a", 8)]).await.expect("looked up");
    assert_eq!(outcome, CommitOutcome::AlreadyCommitted);
    assert_eq!(sequences(&mut table).await, [1]);

    store.inject(Fault::LoseRequest, is_commit, 0..1);
    append(&mut table, 1, vec![simple(&group, stream(1), 2, "a", 8)]).await.expect_err("not made, and not said to be");
    assert_eq!(table.offsets(&[stream(1)]).await.expect("offsets")[&stream(1)], 1);
    let outcome = append(&mut table, 1, vec![simple(&group, stream(1), 2, "a", 8)]).await.expect("from the offsets");
    assert!(matches!(outcome, CommitOutcome::Committed(_)));
    assert_eq!(sequences(&mut table).await, [1, 2]);
}

#[tokio::test]
async fn a_store_without_conditional_puts_is_refused() {
    let store = FaultyStore::default();
    store.inject(Fault::IgnoreCondition, |_, _| true, ALWAYS);
    let root = Url::parse("memory:///warehouse").expect("a URL");
    let refused = Warehouse::with_store(Arc::new(store), root, Options::default()).await.expect_err("not safe");
    assert!(matches!(refused, Error::NoConditionalPut { .. }), "{refused}");
}
