//! A table that has lost events is not written to, and no later events are acknowledged, until the table is restored or
//! an operator accepts the loss.

use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use granary_offline_store::{CommitOutcome, OffsetMove};
use granary_types::FeatureGroup;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use tokio::task::JoinHandle;

use crate::cluster::{Cluster, group, stream};

const CUSTOMERS: &str = "lake/customers/data";

/// The damage to the table of customers.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Damage {
    TableDeleted,
    LogDeleted,
    OlderCopyRestored,
    /// The newest commit keeps this many of its lines.
    NewestCommitTruncatedAfterLine(usize),
    /// The newest commit lacks its last bytes.
    NewestCommitTruncatedInLine,
    FirstCommitDeleted,
}

/// All objects below a path.
async fn objects(cluster: &Cluster, under: &str) -> Vec<(Path, Bytes)> {
    let prefix = Path::from(format!("warehouse/{under}"));
    let metas: Vec<_> = cluster.objects.list(Some(&prefix)).try_collect().await.expect("a listing");
    let mut found = Vec::new();
    for meta in metas {
        let bytes = cluster.objects.get(&meta.location).await.expect("there").bytes().await.expect("readable");
        found.push((meta.location, bytes));
    }
    found.sort();
    found
}

async fn delete(cluster: &Cluster, under: &str) {
    for (location, _) in objects(cluster, under).await {
        cluster.objects.delete(&location).await.expect("deleted");
    }
}

async fn restore(cluster: &Cluster, copy: &[(Path, Bytes)]) {
    delete(cluster, CUSTOMERS).await;
    for (location, bytes) in copy {
        cluster.objects.put(location, bytes.clone().into()).await.expect("put");
    }
}

async fn damage_table(cluster: &Cluster, damage: Damage, older: &[(Path, Bytes)]) {
    let log = format!("{CUSTOMERS}/_delta_log");
    match damage {
        Damage::TableDeleted => delete(cluster, CUSTOMERS).await,
        Damage::LogDeleted => delete(cluster, &log).await,
        Damage::OlderCopyRestored => restore(cluster, older).await,
        Damage::FirstCommitDeleted => {
            let (first, _) = objects(cluster, &log).await.into_iter().next().expect("commits");
            cluster.objects.delete(&first).await.expect("deleted");
        }
        Damage::NewestCommitTruncatedAfterLine(_) | Damage::NewestCommitTruncatedInLine => {
            let (newest, bytes) = objects(cluster, &log).await.pop().expect("commits");
            let kept = match damage {
                Damage::NewestCommitTruncatedAfterLine(lines) => {
                    bytes.split(|byte| *byte == b'\n').take(lines).map(|line| line.len() + 1).sum()
                }
                _ => bytes.len() - 5,
            };
            assert!(kept < bytes.len(), "{damage:?} cuts something");
            cluster.objects.put(&newest, bytes.slice(..kept).into()).await.expect("put");
        }
    }
}

/// A cluster whose tables have two rounds of events, and a copy of the customers' table after each round.
async fn two_rounds(groups: &[FeatureGroup]) -> (Arc<Cluster>, JoinHandle<()>, [Vec<(Path, Bytes)>; 2]) {
    let cluster = Cluster::start(2, groups).await;
    let compactor = cluster.compactor(None);
    let mut copies = [Vec::new(), Vec::new()];
    for copy in &mut copies {
        cluster.put_some(groups, 6);
        cluster.wait_until_all_acknowledged().await;
        *copy = objects(&cluster, CUSTOMERS).await;
    }
    (cluster, compactor, copies)
}

/// Puts events after the damage. The compactor runs during the damage, or is started after it.
async fn assert_not_written_until_restored(damage: Damage, restarted: bool) {
    let groups = [group(1, "customers", 1), group(2, "sellers", 1)];
    let (cluster, mut compactor, [older, newest]) = two_rounds(&groups).await;
    if restarted {
        compactor.abort();
        assert!((&mut compactor).await.expect_err("aborted").is_cancelled());
    }
    let acknowledged = cluster.acknowledgements();
    damage_table(&cluster, damage, &older).await;
    let damaged = objects(&cluster, CUSTOMERS).await;
    cluster.put_some(&groups, 4);
    if restarted {
        compactor = cluster.compactor(None);
    }

    let failing =
        cluster.wait_for_failing_tables(|tables| tables.iter().any(|table| table.starts_with("customers: "))).await;
    assert_eq!(failing.len(), 1, "{failing:?}");
    assert_eq!(cluster.gauge("granary_compactor_failing_tables"), 1.0);
    if matches!(damage, Damage::TableDeleted | Damage::LogDeleted | Damage::OlderCopyRestored) {
        let lost = cluster
            .wait_for_failing_tables(|tables| tables.iter().any(|table| table.contains("lost acknowledged events")))
            .await;
        assert!(lost[0].contains("granary offline accept-data-loss"), "{lost:?}");
        assert_eq!(cluster.gauge("granary_compactor_tables_with_data_loss"), 1.0);
    }
    assert_eq!(cluster.acknowledgements(), acknowledged, "{damage:?}");
    assert_eq!(objects(&cluster, CUSTOMERS).await, damaged, "{damage:?}: nothing is written");

    restore(&cluster, &newest).await;
    cluster.wait_until_all_acknowledged().await;
    cluster.check_exactly_once().await;
    cluster.wait_for_failing_tables(<[String]>::is_empty).await;
    compactor.abort();
}

const DAMAGES: [Damage; 8] = [
    Damage::TableDeleted,
    Damage::LogDeleted,
    Damage::OlderCopyRestored,
    Damage::NewestCommitTruncatedAfterLine(0),
    Damage::NewestCommitTruncatedAfterLine(1),
    Damage::NewestCommitTruncatedAfterLine(2),
    Damage::NewestCommitTruncatedInLine,
    Damage::FirstCommitDeleted,
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_damaged_under_a_compactor_is_not_written_to() {
    // An open handle has read its log already. Only a new handle, which reads the whole log, finds that the first
    // commit is missing.
    for damage in DAMAGES.into_iter().filter(|damage| *damage != Damage::FirstCommitDeleted) {
        assert_not_written_until_restored(damage, false).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_damaged_while_no_compactor_runs_is_not_written_to() {
    for damage in DAMAGES {
        assert_not_written_until_restored(damage, true).await;
    }
}

#[tokio::test]
async fn a_lost_table_is_detected_without_new_events() {
    let groups = [group(1, "customers", 1), group(2, "sellers", 1)];
    let (cluster, compactor, [older, newest]) = two_rounds(&groups).await;
    for (damage, says) in [
        (Damage::TableDeleted, "lost acknowledged events"),
        (Damage::OlderCopyRestored, "lost acknowledged events"),
        (Damage::FirstCommitDeleted, "has lost a commit"),
    ] {
        damage_table(&cluster, damage, &older).await;
        cluster.wait_for_failing_tables(|tables| tables.iter().any(|table| table.contains(says))).await;
        restore(&cluster, &newest).await;
        cluster.wait_for_failing_tables(<[String]>::is_empty).await;
    }
    compactor.abort();
}

#[tokio::test]
async fn after_a_loss_is_accepted_later_events_are_written() {
    let groups = [group(1, "customers", 1), group(2, "sellers", 1)];
    let (cluster, compactor, _) = two_rounds(&groups).await;
    let lost_until = cluster.acknowledgements();
    damage_table(&cluster, Damage::TableDeleted, &[]).await;
    cluster.put_some(&groups, 4);
    cluster
        .wait_for_failing_tables(|tables| tables.iter().any(|table| table.contains("lost acknowledged events")))
        .await;

    let catalog = cluster.catalog.borrow().clone();
    let customers = catalog.group("customers").expect("in the catalog");
    let lost = [1, 2].map(|shard| OffsetMove { stream: stream(shard), expected: 0, new: lost_until[&shard] });
    let mut table = cluster.warehouse.table(customers).await.expect("a new table");
    assert!(matches!(table.accept_data_loss(&lost).await, Ok(CommitOutcome::Committed(_))));

    cluster.wait_until_all_acknowledged().await;
    cluster.forget_events(|shard, sequence, id| id == customers.id && sequence <= lost_until[&shard]);
    cluster.check_exactly_once().await;
    cluster.wait_for_failing_tables(<[String]>::is_empty).await;
    let log = objects(&cluster, &format!("{CUSTOMERS}/_delta_log")).await;
    assert!(String::from_utf8_lossy(&log[1].1).contains("granary.historyLost"), "the log lists the lost events");
    compactor.abort();
}

/// Events are lost only after they were trimmed. A table that is deleted before that is created again from the change
/// log.
#[tokio::test]
async fn a_table_deleted_before_any_trim_is_created_again() {
    let groups = [group(1, "customers", 1)];
    let cluster = Cluster::start(1, &groups).await;
    let (hook, stopped) = crate::crashes::stop_at(granary_compactor::Failpoint::ReadBack, 1);
    cluster.put_some(&groups, 5);
    let dying = cluster.compactor(Some(hook));
    stopped.notified().await;
    dying.abort();
    delete(&cluster, CUSTOMERS).await;
    let compactor = cluster.compactor(None);
    cluster.wait_until_all_acknowledged().await;
    cluster.check_exactly_once().await;
    compactor.abort();
}
