//! `Purge`: erases records from the shards, from the files of all nodes and from the offline table
//! (`docs/adr/0030-erasure.md`). It keeps no state: a call that fails is repeated from the beginning.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use granary_auth::{Action, Caller, Resource};
use granary_catalog::{CatalogView, NodeEntry};
use granary_offline_store::ErasureSummary;
use granary_placement::slot_of;
use granary_proto::internal::erasure_client::ErasureClient;
use granary_proto::internal::{EraseRequest, ErasurePoint, RecordKey, RemoveTracesRequest, erase_response};
use granary_proto::v1::{PurgeReceipt, PurgeRequest, WaitForOfflineRequest};
use granary_runtime::Backoff;
use granary_shard_client::{Deadline, ReplicaCallError, ReplicaPolicy, not_leader};
use granary_statistics::StatisticsStore;
use granary_transport::{Channel, ChannelPool};
use granary_types::{Error as Refusal, ErrorKind, FeatureGroup, RecordIdentifier, ShardId, WriteStamp};
use ring::digest::{SHA256, digest};
use serde_json::json;

use super::Inner;
use crate::Error;

/// The most records of one call, and the most bytes of their identifiers. They must fit into a Raft entry.
const RECORDS_MAX: usize = 10_000;
const IDENTIFIER_BYTES_MAX: usize = 512 << 10;
/// How long a shard may be without a leader.
const SHARD_TIMEOUT: Duration = Duration::from_secs(15);

/// The places that Granary does not manage, or in which it cannot tell what belongs to a record.
const NOT_REACHED: [&str; 5] = [
    "results of queries, including Athena's in the object store",
    "training sets that were written, and the labels of saved ones",
    "backups, snapshots of volumes, and older versions of objects in a bucket with versioning",
    "disks of nodes that have left the cluster, and free blocks of file systems",
    "logs of processes, and other feature groups",
];

impl Inner {
    pub(super) fn purge(
        self: Arc<Self>,
        caller: Caller,
        request: PurgeRequest,
    ) -> BoxFuture<'static, Result<PurgeReceipt, Error>> {
        Box::pin(async move {
            let group = self.current_group(&caller, Action::PurgeRecord, &request.feature_group).await?;
            let records = parse_records(&group, &request.records)?;
            let record_hashes: Vec<_> = records.iter().map(|record| hash(&group.name, record)).collect();
            let details = json!({ "record_hashes": record_hashes });
            let audit = caller.authorize_change(Action::PurgeRecord, Resource::Group(&group), details)?;
            let receipt = audit.finish(self.erase(&group, &records).await.map_err(unfinished))?;
            Ok(PurgeReceipt { record_hashes, ..receipt })
        })
    }

    async fn erase(&self, group: &FeatureGroup, records: &[String]) -> Result<PurgeReceipt, Error> {
        let before = Arc::clone(&self.catalog.borrow());
        let (mut erasures, mut stamped) = (Vec::new(), Vec::new());
        for (shard, records) in by_shard(&before, records)? {
            let erasure = self.erase_in_shard(shard, group, &records).await?;
            stamped.extend(records.into_iter().map(|record| (record.to_owned(), WriteStamp(erasure.stamp))));
            erasures.push(erasure);
        }
        self.wait_until_flushed().await?;
        let table = match group.offline {
            Some(_) => self.intact_table(group).await?.erase(&stamped).await?,
            None => ErasureSummary::default(),
        };
        let kind = group.record_identifier_feature().kind;
        StatisticsStore::new(&self.warehouse, group)?.erase_from_baselines(kind, records).await?;
        // One after the other, because a node's writes slow down meanwhile.
        for node in before.nodes() {
            self.remove_traces(node, &erasures).await?;
        }
        self.check_no_replica_moved(&before, &erasures).await?;
        let files = table.foreign_files.iter().map(|path| {
            format!("{path}, a file of another program outside of the table, and why its import was refused")
        });
        Ok(PurgeReceipt {
            feature_group: group.name.clone(),
            record_hashes: Vec::new(),
            nodes: before.nodes().iter().map(|node| node.id.0).collect(),
            erased_rows: table.rows,
            rewritten_files: table.rewritten_files,
            deleted_files: table.deleted_files,
            oldest_version: table.version,
            not_reached: files.chain(NOT_REACHED.map(str::to_owned)).collect(),
            lost_pins: table.lost_pins,
            completed_at_ms: self.runtime.now_millis(),
        })
    }

    async fn erase_in_shard(
        &self,
        shard: ShardId,
        group: &FeatureGroup,
        records: &[&str],
    ) -> Result<ErasurePoint, Refusal> {
        let key = |record: &&str| RecordKey {
            slot: slot_of(record.as_bytes()).0.into(),
            feature_group: group.id.0,
            record: record.as_bytes().to_vec().into(),
            epoch: 0,
        };
        let request = &EraseRequest { shard: shard.0, keys: records.iter().map(key).collect() };
        let erase = |channel: Channel| async move {
            match ErasureClient::new(channel).erase(request.clone()).await?.into_inner().result {
                Some(erase_response::Result::Erased(erasure)) => Ok(erasure),
                Some(erase_response::Result::NotLeader(other)) => Err(not_leader(other.leader_node)),
                None => Err(ReplicaCallError::Lost(Refusal::new(ErrorKind::Internal, "the node's response is empty"))),
            }
        };
        let deadline = Deadline(self.runtime.instant() + SHARD_TIMEOUT);
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
        loop {
            match self.offline_waiter.replicas.call(shard, ReplicaPolicy::Leader, deadline, erase).await {
                Ok(response) => return Ok(response.response),
                Err(_) if self.runtime.instant() < deadline.0 => {
                    self.runtime.sleep(backoff.next_pause(&self.runtime)).await
                }
                Err(failed) => {
                    return Err(Refusal::new(
                        ErrorKind::Unavailable,
                        format!("shard {shard}: {}", failed.error.into_error()),
                    ));
                }
            }
        }
    }

    /// Waits until the offline tables have every event that was acknowledged.
    pub(super) async fn wait_until_flushed(&self) -> Result<(), Refusal> {
        let waited = self.offline_waiter.wait(&Caller::trusted(), &WaitForOfflineRequest::default(), None).await?;
        let message = || format!("the offline store is behind, see `granary status`: events={}", waited.pending_events);
        if waited.caught_up { Ok(()) } else { Err(Refusal::new(ErrorKind::Unavailable, message())) }
    }

    async fn remove_traces(&self, node: &NodeEntry, erasures: &[ErasurePoint]) -> Result<(), Refusal> {
        let failed =
            |why: &str| Refusal::new(ErrorKind::Unavailable, format!("node {} at {}: {why}", node.id, node.address));
        let channel =
            ChannelPool::new(&self.runtime, granary_transport::Settings::default()).new_channel(&node.address);
        let mut client = ErasureClient::new(channel.map_err(|error| failed(&error.to_string()))?);
        let removed = client.remove_traces(RemoveTracesRequest { erasures: erasures.to_vec() }).await;
        removed.map(drop).map_err(|status| failed(status.message()))
    }

    /// A replica that was copied meanwhile may have got the records after its node had removed them.
    async fn check_no_replica_moved(&self, before: &CatalogView, erasures: &[ErasurePoint]) -> Result<(), Refusal> {
        self.catalog_sync.run(self.settings.node_call_timeout).await?;
        let now = Arc::clone(&self.catalog.borrow());
        for shard in erasures.iter().map(|erasure| ShardId(erasure.shard)) {
            let is_moving = [before, &now].iter().any(|catalog| catalog.membership().moves.contains_key(&shard));
            let [then, now] = [before, &now].map(|catalog| catalog.shard(shard).map(|shard| &shard.replicas));
            if is_moving || then != now {
                return Err(Refusal::new(ErrorKind::Unavailable, format!("a replica of shard {shard} was moving")));
            }
        }
        Ok(())
    }
}

/// The canonical texts of the identifiers.
fn parse_records(group: &FeatureGroup, records: &[String]) -> Result<Vec<String>, Refusal> {
    let (count, bytes) = (records.len(), records.iter().map(String::len).sum::<usize>());
    if !(1..=RECORDS_MAX).contains(&count) || bytes > IDENTIFIER_BYTES_MAX {
        let limit = format!("a purge takes 1 to {RECORDS_MAX} identifiers with at most {IDENTIFIER_BYTES_MAX} bytes");
        return Err(Refusal::invalid(format!("{limit}: records={count} bytes={bytes}")));
    }
    let parse =
        |record: &String| Ok(RecordIdentifier::parse(group.record_identifier_feature(), record.clone())?.text());
    records.iter().map(parse).collect()
}

fn by_shard<'a>(catalog: &CatalogView, records: &'a [String]) -> Result<BTreeMap<ShardId, Vec<&'a str>>, Refusal> {
    let mut by_shard: BTreeMap<ShardId, Vec<&str>> = BTreeMap::new();
    for record in records {
        let no_shards = || Refusal::new(ErrorKind::Unavailable, "the cluster has no shards yet");
        let (shard, _) = catalog.shard_of(slot_of(record.as_bytes())).ok_or_else(no_shards)?;
        by_shard.entry(shard).or_default().push(record);
    }
    Ok(by_shard)
}

fn hash(group: &str, record: &str) -> String {
    let hash = digest(&SHA256, &[group.as_bytes(), &[0], record.as_bytes()].concat());
    hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unfinished(error: Error) -> Refusal {
    let error = Refusal::from(error);
    Refusal { message: format!("the purge is not complete and must be repeated: {}", error.message), ..error }
}
