//! The requests to the object store grow neither with the commits of a table nor with the number of shards. This is the
//! short version of `benches/requests`.

use std::sync::atomic::Ordering;
use std::time::Duration;

use granary_compactor::Settings;
use granary_offline_store::{AsOf, RejectedFiles};
use granary_test_object_store::Requests;
use granary_types::FeatureGroup;
use object_store::ObjectStoreExt;
use object_store::path::Path;

use crate::cluster::{Cluster, TEST_TIMEOUT, group};

const NEVER: Duration = Duration::from_hours(1);

/// Commits one event for each number, and lets the shards take turns.
async fn commit(cluster: &Cluster, shards: u32, group: &FeatureGroup, numbers: impl Iterator<Item = u32>) {
    for number in numbers {
        cluster.put(1 + number % shards, group, "a", 0);
        cluster.seal(1 + number % shards);
        cluster.wait_until_all_acknowledged().await;
    }
}

/// Waits until `holds` does, and asks again after each put into the store.
async fn wait_until(cluster: &Cluster, what: &str, holds: impl AsyncFn() -> bool) {
    let mut puts = cluster.objects.puts.subscribe();
    let waited = tokio::time::timeout(TEST_TIMEOUT, async {
        while !holds().await {
            puts.changed().await.expect("the store lives as long as the cluster");
        }
    });
    waited.await.unwrap_or_else(|_| panic!("not in time: {what}"));
}

async fn wait_for_checkpoint(cluster: &Cluster, version: u32) {
    let hint = Path::from("warehouse/lake/customers/data/_delta_log/_last_checkpoint");
    let is_written = async || {
        let Ok(hint) = cluster.objects.get(&hint).await else { return false };
        String::from_utf8_lossy(&hint.bytes().await.expect("readable")).contains(&format!(r#""version":{version},"#))
    };
    wait_until(cluster, &format!("a checkpoint of version {version}"), is_written).await;
}

async fn wait_for_audits(cluster: &Cluster, count: u64) {
    let mut requests = cluster.objects.requests.subscribe();
    let wanted = requests.borrow().checkpoint_lookups + count;
    let waited = tokio::time::timeout(TEST_TIMEOUT, requests.wait_for(|now| now.checkpoint_lookups >= wanted)).await;
    drop(waited.expect("audited in time"));
}

async fn count(cluster: &Cluster, work: impl Future<Output = ()>) -> Requests {
    cluster.objects.requests.send_replace(Requests::default());
    work.await;
    *cluster.objects.requests.borrow()
}

/// The requests of each kind of work, ten commits after the checkpoint of version `commits`.
async fn measure(shards: u32, commits: u32) -> Vec<(&'static str, Requests)> {
    let groups = [group(1, "customers", 1)];
    let cluster = Cluster::start(shards, &groups).await;
    cluster.trusts_acknowledgements.store(true, Ordering::SeqCst);
    let fast = Settings {
        flush_interval: Duration::ZERO,
        poll_interval: Duration::from_millis(1),
        external_files_scan_interval: Duration::ZERO,
        maintenance_interval: Duration::ZERO,
        statistics_interval: Duration::ZERO,
        ..Cluster::fast_settings()
    };
    // Each compactor makes fewer commits than there are between two checkpoints.
    for first in (0..commits).step_by(25) {
        let compactor = cluster.compactor_with(Settings { audit_interval: Duration::from_millis(500), ..fast.clone() });
        commit(&cluster, shards, &groups[0], first..first + 25).await;
        if first % 50 == 25 {
            wait_for_checkpoint(&cluster, first + 25).await;
        }
        compactor.abort();
    }
    let compactor = cluster.compactor_with(Settings { audit_interval: NEVER, ..fast.clone() });
    commit(&cluster, shards, &groups[0], 0..8).await;
    compactor.abort();
    let mut reader = cluster.warehouse.table(&groups[0]).await.expect("a table");

    // All shards have events when this compactor starts, so that it needs the offsets of all.
    cluster.put_some(&groups, 1);
    let compactor = cluster.compactor_with(Settings { audit_interval: NEVER, ..fast.clone() });
    let mut all = vec![("first flush", count(&cluster, cluster.wait_until_all_acknowledged()).await)];
    all.push(("flush", count(&cluster, commit(&cluster, shards, &groups[0], 0..1)).await));
    compactor.abort();

    all.push(("refresh", count(&cluster, async { reader.refresh().await.expect("refreshed") }).await));
    let version = u64::from(commits / 100 * 50 + 25);
    let time = reader.versions(AsOf::Version(version), 1).await.expect("in the log")[0].committed_at_micros;
    for (name, as_of) in [("version", AsOf::Version(version)), ("time", AsOf::TimeMicros(time))] {
        let travel = async { assert_eq!(reader.as_of(as_of).await.expect("readable").version(), version) };
        // Delta's reader looks for a checkpoint in the thousand versions before.
        all.push((name, Requests { listed_log_files: 0, ..count(&cluster, travel).await }));
    }
    let scan = async { drop(reader.import_external_files(&mut RejectedFiles::default()).await.expect("scanned")) };
    all.push(("import scan", count(&cluster, scan).await));

    let compactor = cluster.compactor_with(fast);
    wait_for_audits(&cluster, 6).await;
    all.push(("twelve audits", count(&cluster, wait_for_audits(&cluster, 12)).await));
    compactor.abort();
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_must_not_grow_with_commits_and_shards() {
    let (young, old) = tokio::join!(measure(3, 50), measure(64, 150));
    for ((name, young), (_, old)) in young.into_iter().zip(old) {
        println!("{name}: {young:?} {old:?}");
        assert!(2 * old.all <= 3 * young.all, "{name}: {young:?} {old:?}");
        assert!(2 * old.listed_log_files <= 3 * young.listed_log_files, "{name}: {young:?} {old:?}");
        assert!(name != "twelve audits" || old.all <= 4 * 12, "audits read the log again: {old:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_files_must_be_rewritten_after_many_flushes_without_waiting_for_the_next_round() {
    let groups = [group(1, "customers", 1)];
    let cluster = Cluster::start(1, &groups).await;
    cluster.trusts_acknowledgements.store(true, Ordering::SeqCst);
    let settings = Settings { flush_interval: Duration::ZERO, audit_interval: NEVER, ..Cluster::fast_settings() };
    let compactor = cluster.compactor_with(Settings { maintenance_interval: NEVER, ..settings });
    commit(&cluster, 1, &groups[0], 0..64).await;
    let files = async || cluster.warehouse.table(&groups[0]).await.expect("a table").file_sizes().expect("files").len();
    wait_until(&cluster, "one file", async || files().await == 1).await;
    cluster.check_exactly_once().await;
    compactor.abort();
}
