//! `Purge`: erases records from the shards, from the files of all nodes and from the offline tables
//! (`docs/internals/adr/0030-erasure.md`). A purge that was interrupted is repeated from the beginning.

mod rejected_messages;
mod scheduled_views;
mod serving_logs;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use granary_auth::{Action, Caller, Resource};
use granary_catalog::{CatalogView, NodeEntry};
use granary_offline_store::{Mentions, OfflineTable, RemainingFile, ReplacedRows};
use granary_placement::slot_of;
use granary_proto::internal::erasure_client::ErasureClient;
use granary_proto::internal::job_input::Request;
use granary_proto::internal::{EraseRequest, ErasurePoint, RecordKey, RemoveTracesRequest, erase_response};
use granary_proto::v1::job::Outcome;
use granary_proto::v1::{PurgeReceipt, PurgeRequest};
use granary_runtime::Backoff;
use granary_shard_client::{Deadline, ReplicaCallError, ReplicaPolicy, not_leader};
use granary_statistics::StatisticsStore;
use granary_transport::{Channel, ChannelPool};
use granary_types::identifier::RECORD_IDENTIFIER_LEN_MAX;
use granary_types::{ApiError, ErrorKind, FeatureGroup, FeatureGroupStatus, ShardId, WriteStamp};
use ring::digest::{SHA256, digest};
use serde_json::json;

use crate::Error;
use crate::backup::{BACKUP_TIMEOUT, FormerBackups, Kept, authorize_discard};
use crate::error::{no_shards, unfinished};
use crate::job::RunningJob;
use crate::operation::{Operation, work};
use crate::runs::Runs;
use crate::{Context, ErasedDocuments};

/// The most records of one call, and the most bytes of their identifiers. They must fit into a Raft entry.
const RECORDS_MAX: usize = 10_000;
const IDENTIFIER_BYTES_MAX: usize = 512 << 10;
/// How long a shard may be without a leader.
const SHARD_TIMEOUT: Duration = Duration::from_secs(15);

/// The most records that are erased by one Raft entry, which has room for so many of the longest identifiers.
const ENTRY_RECORDS_MAX: usize = IDENTIFIER_BYTES_MAX / RECORD_IDENTIFIER_LEN_MAX;

/// The most single objects that a receipt names.
const NAMED_OBJECTS_MAX: usize = 1_000;

/// The places that Granary does not manage, or in which it cannot tell what belongs to a record.
const NOT_REACHED: [&str; 11] = [
    "results of queries, including Athena's in the object store",
    "the texts of queries that have values of the records, but no identifier",
    "training sets that were written, and the labels in saved ones that are not found by the key of a record",
    "other feature groups, and the values of other records",
    "files and objects outside of the tables, such as the sources of loads",
    "uploads in parts over S3 that are not completed, which are deleted seven days after their last part",
    "the ids of loads, and hashes: of files and their rows, of recent writes, for sources and loads, and in the backup and the audit log",
    "names, descriptions, tags, expectations and policies that people wrote",
    "other backups, clones, snapshots of volumes, and older versions of objects in a bucket with versioning",
    "disks of nodes that have left the cluster, and free blocks of file systems",
    "logs, temporary files, and the memory of processes",
];

/// A feature group that has or had the name, with those of the identifiers that its records can have.
struct Target {
    group: Arc<FeatureGroup>,
    records: Vec<String>,
}

/// The state of a purge that is under way.
struct Purge<'a> {
    job: &'a RunningJob,
    /// The catalog at the beginning.
    before: Arc<CatalogView>,
    former: FormerBackups,
    /// The canonical identifiers.
    records: HashSet<&'a str>,
    mentions: Arc<Mentions>,
    /// The last erasure of each shard, which covers the earlier erasures.
    erasures: BTreeMap<ShardId, ErasurePoint>,
    receipt: PurgeReceipt,
}

impl Context {
    pub(crate) async fn purge(
        self: Arc<Self>,
        runs: &Arc<Runs>,
        caller: &Caller,
        request: PurgeRequest,
    ) -> Result<Operation, Error> {
        authorize_discard(caller, request.backups)?;
        let groups = self.groups_to_purge(caller, &request.feature_group).await?;
        self.purge_operation(Arc::clone(runs), request, groups)
    }

    /// Purges the groups with these ids, also if they were deleted meanwhile, and no group that has got the name since.
    pub(crate) fn resume_purge(
        self: Arc<Self>,
        runs: &Arc<Runs>,
        request: PurgeRequest,
        ids: &[u32],
    ) -> Result<Operation, Error> {
        let catalog = Arc::clone(&self.catalog.borrow());
        let with_id = |id: &u32| catalog.groups_with_deleted().find(|group| group.id.0 == *id).cloned();
        self.purge_operation(Arc::clone(runs), request, ids.iter().filter_map(with_id).collect())
    }

    fn purge_operation(
        self: Arc<Self>,
        runs: Arc<Runs>,
        request: PurgeRequest,
        groups: Vec<Arc<FeatureGroup>>,
    ) -> Result<Operation, Error> {
        check_not_dropping(&groups)?;
        if groups.iter().all(|group| group.view.is_some()) {
            groups.iter().try_for_each(|view| view.check_not_view("purged, but a purge of its source reaches it"))?;
        }
        let groups: Vec<_> = groups.into_iter().filter(|group| group.view.is_none()).collect();
        let (feature_group, backups) = (request.feature_group.clone(), request.backups);
        let (targets, canonical) = targets(&groups, &request.records)?;
        let record_hashes: Vec<_> = canonical.iter().map(|record| hash(&feature_group, record)).collect();
        let mut details = json!({ "record_hashes": record_hashes });
        if backups {
            details["backups"] = true.into();
        }
        let records = request.records.clone();
        let work = work(move |job| async move {
            job.wait_for_writing_jobs(&self.runtime, &feature_group).await?;
            job.begin_change().await?;
            let receipt = self
                .erase((&job, &runs), (&targets, &records), backups)
                .await
                .map_err(|error| unfinished("purge", error))?;
            Ok(Outcome::Purge(PurgeReceipt { feature_group, record_hashes, ..receipt }))
        });
        Ok(Operation { request: Request::Purge(request), groups, action: Action::PurgeRecord, details, work })
    }

    /// The deleted groups that had the name, and last the group that has it. The caller must be permitted to purge all.
    async fn groups_to_purge(&self, caller: &Caller, name: &str) -> Result<Vec<Arc<FeatureGroup>>, Error> {
        self.find_restored_groups(caller, Action::PurgeRecord, name).await?;
        let mut groups = self.catalog.borrow().deleted_groups_named(name);
        if groups.is_empty() && self.query.current_group(caller, Action::PurgeRecord, name).await?.name != name {
            return Err(ApiError::invalid("a purge reaches all versions of a view: leave out the version").into());
        }
        let catalog = Arc::clone(&self.catalog.borrow());
        groups.extend(catalog.groups_with_versions().filter(|group| group.name.eq_ignore_ascii_case(name)).cloned());
        for group in &groups {
            caller.authorize_operation(granary_auth::Operation::of(Action::PurgeRecord), Resource::Group(group))?;
        }
        Ok(groups)
    }

    /// `records` are the identifiers as the request has them.
    async fn erase(
        &self,
        (job, runs): (&RunningJob, &Runs),
        (targets, records): (&[Target], &[String]),
        backups: bool,
    ) -> Result<PurgeReceipt, Error> {
        let before = Arc::clone(&self.catalog.borrow());
        before.check_no_restore()?;
        let former = self.former_backups().await;
        let canonical: HashSet<_> = targets.iter().flat_map(|target| &target.records).map(String::as_str).collect();
        let (mentions, erasures, receipt) =
            (Arc::new(Mentions::of(canonical.clone())), BTreeMap::new(), PurgeReceipt::default());
        let mut purge = Purge { job, before, former, records: canonical, mentions, erasures, receipt };
        if let Some(newest) = targets.iter().rfind(|it| it.group.takes_sources()) {
            // "007" is the record 7 of a group with numbers, but a later group of the name may have texts.
            self.tell_sources(job, &newest.group, &newest.records.iter().chain(records).collect()).await?;
        }
        for target in targets {
            self.tell_rejecting_source(job, &target.group, &target.records).await?;
            if target.group.schedule.is_some() {
                self.tell_runs(job, &target.group, &target.records).await?;
            }
            self.erase_target(&mut purge, target, None).await?;
        }
        let oldest_version = purge.receipt.oldest_version;
        let mut derived = Box::pin(self.erase_in_serving_logs(&mut purge, records)).await?;
        let oldest_version = if job.groups.iter().any(|it| it.serving_log.is_some()) {
            purge.receipt.oldest_version
        } else {
            oldest_version
        };
        derived.extend(Box::pin(self.erase_rejected_messages(&mut purge, targets)).await?);
        // A view that cannot be computed fails the purge, but only after all other traces are gone.
        let followed = Box::pin(self.erase_in_scheduled_views(&mut purge, runs, &mut derived)).await;
        self.record_change(&derived).await?;
        job.step("erase from the saved training sets");
        let erased_in_sets = self.query.erase_in_sets().await;
        let Purge { before, former, mentions, mut erasures, mut receipt, .. } = purge;
        receipt.erased_queries = self.query.erase_queries_that_name(&mentions).await?;
        let ErasedDocuments { queries, not_reached } = self.documents.erase_queries(&mentions).await?;
        receipt.erased_queries += queries;
        receipt.not_reached.extend(not_reached);
        let rebuilt = self.rebuild_views(job).await;
        let deleted_groups = self.erase_in_all_shards(job, (&before, &derived), &mut erasures).await?;
        let groups: BTreeMap<_, _> =
            targets.iter().map(|it| &it.group).chain(&derived).map(|it| (it.id.0, it)).collect();
        let purged_groups = groups.keys().copied().collect();
        let request = RemoveTracesRequest { erasures: erasures.into_values().collect(), purged_groups, deleted_groups };
        self.remove_traces(job, &before, request).await?;
        self.remove_unfinished_puts(job).await?;
        job.step("compute the statistics");
        for group in groups.into_values() {
            match group.status {
                FeatureGroupStatus::Created => self.query.update_statistics(group).await?,
                FeatureGroupStatus::Deleted | FeatureGroupStatus::Dropping => {
                    receipt.deleted_feature_group_ids.push(group.id.0)
                }
            }
        }
        followed.and(rebuilt)?;
        (receipt.lost_pins, receipt.oldest_version) = (erased_in_sets?, oldest_version);
        if backups {
            self.discard_backups(job, &former).await?;
        }
        Ok(self.complete_receipt(receipt, &before, self.kept_in_backup(&former, backups)))
    }

    /// `replaced` are further rows of a scheduled view, of which the saved training sets have been told.
    async fn erase_target(
        &self,
        purge: &mut Purge<'_>,
        Target { group, records }: &Target,
        replaced: Option<ReplacedRows>,
    ) -> Result<(), Error> {
        let (job, mut stamped) = (purge.job, Vec::new());
        job.counted_step("erase from the online store", records.len(), "records");
        for (shard, records) in by_shard(&purge.before, records)? {
            let fits = records.iter().map(|it| it.len()).sum::<usize>() <= IDENTIFIER_BYTES_MAX;
            for records in records.chunks(if fits { RECORDS_MAX } else { ENTRY_RECORDS_MAX }) {
                let erasure = self.erase_in_shard(shard, group, records).await?;
                job.advance(records.len());
                stamped.extend(records.iter().map(|record| ((*record).to_owned(), WriteStamp(erasure.stamp))));
                purge.erasures.insert(shard, erasure);
            }
        }
        if !stamped.is_empty() {
            self.erase_in_backup(&purge.former, group.id, &stamped).await?;
        }
        job.wait_for_earlier_purges(&self.runtime).await?;
        job.step("erase from the history");
        self.query.forget_served(group).await;
        self.query.wait_until_trimmed(group.id).await?;
        self.wait_for_backup(BACKUP_TIMEOUT).await?;
        if replaced.is_none() && !records.is_empty() && group.offline.is_some() {
            self.query.note_erasure(group, records).await?;
        }
        self.erase_in_table(group, (&stamped, replaced), &purge.mentions, &mut purge.receipt).await?;
        self.erase_in_statistics(group, records).await?;
        Ok(job.store.erase_records(group, Some(&purge.mentions)).await?)
    }

    fn complete_receipt(&self, mut receipt: PurgeReceipt, before: &CatalogView, kept: Kept) -> PurgeReceipt {
        let more = receipt.not_reached.len().saturating_sub(NAMED_OBJECTS_MAX);
        receipt.not_reached.truncate(NAMED_OBJECTS_MAX);
        receipt.not_reached.extend((more > 0).then(|| format!("{more} more such objects")));
        receipt.not_reached.extend(kept.not_reached);
        receipt.not_reached.extend(NOT_REACHED.map(str::to_owned));
        let nodes = before.nodes().iter().map(|node| node.id.0).collect();
        PurgeReceipt { nodes, completed_at_ms: self.runtime.now_millis(), in_backup_until_ms: kept.until_ms, ..receipt }
    }

    /// Tries every view, so that only those that the error names keep the records.
    async fn rebuild_views(&self, job: &RunningJob) -> Result<(), Error> {
        self.query.sync_catalog().await?;
        let (live, _) = self.views_of(&job.groups);
        let (mut failed, mut first_error) = (Vec::new(), None);
        for view in &live {
            job.step("rebuild the views");
            if let Err(error) = self.catch_up(view, true).await {
                failed.push(view.name.as_str());
                first_error.get_or_insert(error);
            }
        }
        let Some(error) = first_error else { return Ok(()) };
        let advice = "still have the records, so repair or delete these views, and purge again";
        Err(ApiError::new(error.kind, format!("the feature views {failed:?} {advice}: {error}")).into())
    }

    /// With views or other `derived` groups, any shard may have had the records' values, so all shards get an erasure.
    /// Returns the deleted views, whose traces must be removed too.
    async fn erase_in_all_shards(
        &self,
        job: &RunningJob,
        (catalog, derived): (&CatalogView, &[Arc<FeatureGroup>]),
        erasures: &mut BTreeMap<ShardId, ErasurePoint>,
    ) -> Result<Vec<u32>, Error> {
        let (live, deleted) = self.views_of(&job.groups);
        let Some(any) = live.first().or(deleted.first()).or(derived.first()) else { return Ok(Vec::new()) };
        for shard in catalog.shards() {
            erasures.insert(shard.id, self.erase_in_shard(shard.id, any, &[]).await?);
        }
        Ok(deleted.iter().map(|view| view.id.0).collect())
    }

    async fn erase_in_table(
        &self,
        group: &FeatureGroup,
        (records, replaced): (&[(String, WriteStamp)], Option<ReplacedRows>),
        mentions: &Arc<Mentions>,
        receipt: &mut PurgeReceipt,
    ) -> Result<(), Error> {
        let erased = async {
            let Some(mut table) = self.table_to_purge(group).await? else { return Ok(None) };
            Ok::<_, Error>(Some((table.erase_with(records, replaced).await?, table.url().clone())))
        };
        let erased = erased.await.map_err(ApiError::from).map_err(|error| match group.status {
            FeatureGroupStatus::Created => error,
            _ => ApiError {
                message: format!("the kept table of id {}, which can also be dropped: {}", group.id, error.message),
                ..error
            },
        });
        let Some((summary, url)) = erased? else { return Ok(()) };
        self.documents
            .forget_deleted_objects(&self.warehouse.group_directory(group)?, Some(Arc::clone(mentions)))
            .await?;
        receipt.erased_rows += summary.rows;
        receipt.rewritten_files += summary.rewritten_files;
        receipt.deleted_files += summary.deleted_files;
        receipt.oldest_version = summary.version;
        receipt.not_reached.extend(summary.remaining_files.into_iter().map(|(path, why)| {
            let why = match why {
                RemainingFile::HasRows => "that is no part of the table, and has rows of a record",
                RemainingFile::NotSearched => "that is no part of the table, and cannot be searched",
                RemainingFile::NamesRecord => "whose name, or the reason why it was refused, has an identifier",
            };
            format!("{path} in {url}, an external file {why}")
        }));
        Ok(())
    }

    /// `None` without an offline store, and if the files of a deleted group are gone: users remove them over S3, as on
    /// AWS.
    async fn table_to_purge(&self, group: &FeatureGroup) -> Result<Option<OfflineTable>, Error> {
        if group.offline.is_none()
            || (group.status != FeatureGroupStatus::Created && !self.warehouse.has_objects(group).await?)
        {
            return Ok(None);
        }
        Ok(Some(self.intact_table(group).await?))
    }

    /// Removes what killed puts have left of private objects, such as the input of a job or the text of a query. These files may
    /// have any record. A put that has not written since the job began counts as killed.
    pub(crate) async fn remove_unfinished_puts(&self, job: &RunningJob) -> Result<(), Error> {
        let began = UNIX_EPOCH + Duration::from_millis(job.state.borrow().created_at_ms);
        let directory = self.warehouse.private_directory()?;
        Ok(self.warehouse.remove_unfinished_puts(&directory, move |_, written| written < began).await?)
    }

    /// The statistics of the table are computed again at the end of the purge.
    async fn erase_in_statistics(&self, group: &FeatureGroup, records: &[String]) -> Result<(), Error> {
        let store = StatisticsStore::new(&self.warehouse, group)?;
        Ok(match group.status {
            FeatureGroupStatus::Created => {
                store.erase_from_samples(group.record_identifier_feature().kind, records).await
            }
            FeatureGroupStatus::Deleted | FeatureGroupStatus::Dropping => store.delete_all().await,
        }?)
    }

    pub(crate) async fn erase_in_shard(
        &self,
        shard: ShardId,
        group: &FeatureGroup,
        records: &[&str],
    ) -> Result<ErasurePoint, ApiError> {
        let key = |record: &&str| RecordKey {
            slot: slot_of(record.as_bytes()).0.into(),
            feature_group: group.id.0,
            record: record.as_bytes().to_vec().into(),
            ..RecordKey::default()
        };
        let fenced_sources = if records.is_empty() { Vec::new() } else { self.sources_of(group) };
        let request = &EraseRequest { shard: shard.0, keys: records.iter().map(key).collect(), fenced_sources };
        let erase = |channel: Channel| async move {
            match ErasureClient::new(channel).erase(request.clone()).await?.into_inner().result {
                Some(erase_response::Result::Erased(erasure)) => Ok(erasure),
                Some(erase_response::Result::NotLeader(other)) => Err(not_leader(other.leader_node)),
                None => Err(ReplicaCallError::Lost(ApiError::new(ErrorKind::Internal, "the node's response is empty"))),
            }
        };
        let deadline = Deadline(self.runtime.instant() + SHARD_TIMEOUT);
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
        loop {
            match self.query.replicas().call(shard, ReplicaPolicy::Leader, deadline, erase).await {
                Ok(response) => return Ok(response.response),
                Err(_) if self.runtime.instant() < deadline.0 => {
                    self.runtime.sleep(backoff.next_pause(&self.runtime)).await
                }
                Err(failed) => {
                    return Err(ApiError::new(
                        ErrorKind::Unavailable,
                        format!("shard {shard}: {}", failed.error.into_error()),
                    ));
                }
            }
        }
    }

    /// Makes all nodes of `before` rewrite their files, one after the other, because a node's writes slow down
    /// meanwhile.
    pub(crate) async fn remove_traces(
        &self,
        job: &RunningJob,
        before: &CatalogView,
        request: RemoveTracesRequest,
    ) -> Result<(), ApiError> {
        job.counted_step("rewrite the files of nodes", before.nodes().len(), "nodes");
        for node in before.nodes() {
            self.remove_traces_from(node, request.clone()).await?;
            job.advance(1);
        }
        self.check_no_replica_moved(before, &request.erasures).await
    }

    async fn remove_traces_from(&self, node: &NodeEntry, request: RemoveTracesRequest) -> Result<(), ApiError> {
        let failed =
            |why: &str| ApiError::new(ErrorKind::Unavailable, format!("node {} at {}: {why}", node.id, node.address));
        let channel = ChannelPool::new(
            &self.runtime,
            granary_transport::Settings::default(),
            granary_catalog::watch::own_cluster(&self.catalog),
        )
        .new_channel(&node.address);
        let mut client = ErasureClient::new(channel.map_err(|error| failed(&error.to_string()))?);
        let removed = client.remove_traces(request).await;
        removed.map(drop).map_err(|status| failed(status.message()))
    }

    /// A replica that was copied meanwhile may have got the records after its node had removed them.
    async fn check_no_replica_moved(&self, before: &CatalogView, erasures: &[ErasurePoint]) -> Result<(), ApiError> {
        self.query.sync_catalog().await?;
        let now = Arc::clone(&self.catalog.borrow());
        for shard in erasures.iter().map(|erasure| ShardId(erasure.shard)) {
            let is_moving = [before, &now].iter().any(|catalog| catalog.membership().moves.contains_key(&shard));
            let [then, now] = [before, &now].map(|catalog| catalog.shard(shard).map(|shard| &shard.replicas));
            if is_moving || then != now {
                return Err(ApiError::new(ErrorKind::Unavailable, format!("a replica of shard {shard} was moving")));
            }
        }
        Ok(())
    }
}

fn check_not_dropping(groups: &[Arc<FeatureGroup>]) -> Result<(), ApiError> {
    let Some(group) = groups.iter().find(|group| group.status == FeatureGroupStatus::Dropping) else { return Ok(()) };
    let message =
        format!("repeat the drop of the deleted group {:?} first, which is not complete: id={}", group.name, group.id);
    Err(ApiError::new(ErrorKind::Conflict, message))
}

/// Groups of one name may have identifiers of different types. An identifier that fits none of them is
/// refused. Also returns the canonical text of each identifier in the newest group that it fits.
fn targets(groups: &[Arc<FeatureGroup>], records: &[String]) -> Result<(Vec<Target>, Vec<String>), ApiError> {
    let (count, bytes) = (records.len(), records.iter().map(String::len).sum::<usize>());
    if !(1..=RECORDS_MAX).contains(&count) || bytes > IDENTIFIER_BYTES_MAX {
        let limit = format!("a purge takes 1 to {RECORDS_MAX} identifiers with at most {IDENTIFIER_BYTES_MAX} bytes");
        return Err(ApiError::invalid(format!("{limit}: records={count} bytes={bytes}")));
    }
    let mut targets: Vec<_> =
        groups.iter().map(|group| Target { group: Arc::clone(group), records: Vec::new() }).collect();
    let mut canonical = Vec::new();
    for record in records {
        let add = |target: &mut Target| {
            let text = match target.group.parse_identifier(record.clone()) {
                // A serving log is also searched by its keys, which have other types.
                Err(_) if target.group.serving_log.is_some() => return Ok(record.clone()),
                parsed => parsed?.text(),
            };
            target.records.push(text.clone());
            Ok::<_, ApiError>(text)
        };
        canonical.extend(targets.iter_mut().rev().map(add).reduce(Result::or).transpose()?);
    }
    targets.retain(|target| !target.records.is_empty());
    Ok((targets, canonical))
}

fn by_shard<'a>(catalog: &CatalogView, records: &'a [String]) -> Result<BTreeMap<ShardId, Vec<&'a str>>, ApiError> {
    let mut by_shard: BTreeMap<ShardId, Vec<&str>> = BTreeMap::new();
    for record in records {
        let (shard, _) = catalog.shard_of(slot_of(record.as_bytes())).ok_or_else(no_shards)?;
        by_shard.entry(shard).or_default().push(record);
    }
    Ok(by_shard)
}

fn hash(group: &str, record: &str) -> String {
    let hash = digest(&SHA256, &[group.as_bytes(), &[0], record.as_bytes()].concat());
    hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}
