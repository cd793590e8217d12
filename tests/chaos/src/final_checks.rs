//! The end of a run: waits until the cluster has recovered, then reads every record at every level, the state of every
//! replica, and every row of the offline table.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use arrow::array::{Array, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int64Type};
use granary_history::Recorder;
use granary_history::model::{EventKind, Key, Level, Mark, ReadCall, ReplicaState, TableOffset, TableRow};
use granary_proto::v1::feature_store_client::FeatureStoreClient;
use granary_proto::v1::query_client::QueryClient;
use granary_proto::v1::{SqlRequest, WaitForOfflineRequest};
use granary_transport::{Credentials, GrpcChannel};

use crate::cluster::{Cluster, NodeStatus};
use crate::views::COUNTED_GROUP;
use crate::workload::{self, GROUP, KEYS, Target};
use crate::{TIMEOUT, eventually};

/// How often each record is read at a level that any replica can serve: replicas take turns.
const READS_OF_ANY_REPLICA: usize = 3;

/// Records the final state. No client may be active.
///
/// # Errors
/// When the cluster does not recover or does not answer.
pub async fn end(cluster: &Cluster, target: &Target, recorder: &Recorder, clients: u64) -> anyhow::Result<()> {
    cluster.wait_until_settled().await?;
    cluster.ready().await?;
    for (node, status) in cluster.wait_until_replicas_agree().await?.iter().enumerate() {
        record_states(recorder, node, status);
    }
    recorder.record(EventKind::Mark(Mark::Final));
    let levels = [
        (Level::Linearizable, 1),
        (Level::Session, READS_OF_ANY_REPLICA),
        (Level::BoundedStaleness { max_staleness_ms: 1_000 }, READS_OF_ANY_REPLICA),
        (Level::Eventual, READS_OF_ANY_REPLICA),
    ];
    read_all(target, recorder, clients, &levels).await?;
    read_all(&Target { group: COUNTED_GROUP.to_owned(), ..target.clone() }, recorder, 0, &levels[..1]).await?;
    let query = Credentials::default().channel(&cluster.query(), |endpoint| endpoint)?;
    let counted = read_table(query.clone(), COUNTED_GROUP).await?;
    read_offline(query, GROUP, recorder).await?;
    counted.iter().try_for_each(|batch| record_rows(batch, COUNTED_GROUP, recorder))?;
    [GROUP, COUNTED_GROUP].into_iter().try_for_each(|group| record_offsets(&cluster.offline_dir(), group, recorder))
}

/// Records the state hashes that a node reports, where they can be compared.
pub fn record_states(recorder: &Recorder, node: usize, status: &NodeStatus) {
    for replica in status.replicas.iter().filter(|replica| replica.shard != 0 && !replica.state_hash.is_empty()) {
        recorder.record(EventKind::ReplicaState(ReplicaState {
            node: format!("node-{node}"),
            shard: replica.shard,
            replica: replica.replica,
            // The index that belongs to the hash; the current applied index may already be higher.
            applied_index: replica.state_hash_index,
            state_hash: replica.state_hash.clone(),
        }));
    }
}

/// Reads every record at each of the levels, as often as its number says.
pub(crate) async fn read_all(
    target: &Target,
    recorder: &Recorder,
    clients: u64,
    levels: &[(Level, usize)],
) -> anyhow::Result<()> {
    let mut store = FeatureStoreClient::new(target.channel.clone());
    let mut history = recorder.client(None);
    let keys = (0..KEYS).map(|key| format!("key-{key}"));
    for key in keys.chain((0..clients).map(|client| format!("reset-{client}"))) {
        for &(level, times) in levels {
            for _ in 0..times {
                let what = format!("{key} is read at {level:?}");
                eventually(TIMEOUT, &what, async || {
                    let call = ReadCall { group: target.group.clone(), keys: vec![key.clone()], batch: false, level };
                    workload::read(&mut store, &mut history, call, &BTreeMap::new()).await
                })
                .await?;
            }
        }
    }
    Ok(())
}

/// Waits for the offline table, and records its rows. Records nothing if a call fails, so it can be repeated.
pub(crate) async fn read_offline(channel: GrpcChannel, group: &str, recorder: &Recorder) -> anyhow::Result<()> {
    let batches = read_table(channel, group).await?;
    recorder.record(EventKind::Mark(Mark::OfflineComplete));
    batches.iter().try_for_each(|batch| record_rows(batch, group, recorder))
}

async fn read_table(channel: GrpcChannel, group: &str) -> anyhow::Result<Vec<RecordBatch>> {
    let mut query = QueryClient::new(channel);
    let timeout_ms = u32::try_from(TIMEOUT.as_millis())?;
    let request = WaitForOfflineRequest { feature_group: group.to_owned(), timeout_ms, reads: String::new() };
    let waited = query.wait_for_offline(request).await.context("wait for the offline store")?.into_inner();
    ensure!(waited.caught_up, "the offline store is behind by {} events", waited.pending_events);
    let columns = "id, value, CAST(at AS BIGINT), granary_write_id, granary_stream, granary_sequence, kept";
    let sql = format!("SELECT {columns} FROM \"{group}\"");
    let mut answers =
        query.sql(SqlRequest { sql, no_wait: true }).await.context("read the offline table")?.into_inner();
    let mut batches = Vec::new();
    while let Some(message) = answers.message().await.context("read the offline table")? {
        for batch in arrow::ipc::reader::StreamReader::try_new(message.ipc.as_ref(), None)? {
            batches.push(batch?);
        }
    }
    Ok(batches)
}

fn record_rows(batch: &RecordBatch, group: &str, recorder: &Recorder) -> anyhow::Result<()> {
    let text = |column: usize| cast(batch.column(column), &DataType::Utf8);
    let number = |column: usize| cast(batch.column(column), &DataType::Int64);
    let (keys, values, times) = (text(0)?, text(1)?, number(2)?);
    let (ids, streams, sequences, kept) = (text(3)?, text(4)?, number(5)?, text(6)?);
    for row in 0..batch.num_rows() {
        let text = |column: &dyn Array| column.as_string::<i32>().value(row).to_owned();
        let number = |column: &dyn Array| column.as_primitive::<Int64Type>().value(row);
        recorder.record(EventKind::TableRow(TableRow {
            key: Key::new(group, text(&keys)),
            write_id: text(&ids),
            value: values.is_valid(row).then(|| text(&values)),
            kept: kept.is_valid(row).then(|| text(&kept)),
            event_time: number(&times),
            stream: text(&streams),
            sequence: number(&sequences).cast_unsigned(),
        }));
    }
    Ok(())
}

/// Reads the offsets directly from the table's commits, which contain the last transaction of each stream, and not with
/// the code under test.
fn record_offsets(store: &Path, group: &str, recorder: &Recorder) -> anyhow::Result<()> {
    let mut logs = BTreeSet::new();
    delta_logs(store, &mut logs)?;
    logs.retain(|log| log.to_string_lossy().contains(&format!("/offline-store/{group}-")));
    ensure!(logs.len() == 1, "one table is expected under {}, found {}", store.display(), logs.len());
    let mut offsets: BTreeMap<String, u64> = BTreeMap::new();
    for log in logs {
        let mut commits: Vec<PathBuf> =
            std::fs::read_dir(&log)?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<_>>()?;
        commits.retain(|path| path.extension().is_some_and(|extension| extension == "json"));
        commits.sort();
        for commit in commits {
            for line in std::fs::read_to_string(&commit)?.lines() {
                let action: serde_json::Value = serde_json::from_str(line)?;
                let transaction = &action["txn"];
                if let (Some(stream), Some(last)) = (transaction["appId"].as_str(), transaction["version"].as_u64())
                    && !stream.starts_with("granary.log.")
                {
                    offsets.insert(stream.to_owned(), last);
                }
            }
        }
    }
    for (stream, sequence) in offsets {
        recorder.record(EventKind::TableOffset(TableOffset { group: group.to_owned(), stream, sequence }));
    }
    Ok(())
}

fn delta_logs(dir: &Path, found: &mut BTreeSet<PathBuf>) -> anyhow::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.file_name().is_some_and(|name| name == "_delta_log") {
            found.insert(path);
        } else if path.is_dir() {
            delta_logs(&path, found)?;
        }
    }
    Ok(())
}
