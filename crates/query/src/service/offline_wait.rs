//! `WaitForOffline`: waits until all writes acknowledged so far are in the offline store.
//!
//! A shard numbers the events of its change log without gaps, and trims only events that are in a committed version of
//! the offline tables (CL-3). So the service reads the last sequence number of each shard, and then waits until the
//! tables have the events up to it. Only a replica that has served a linearizable read has certainly applied all writes
//! that were acknowledged before (LIN-1). So the service sends one before it asks for the last sequence number. Other
//! replicas may lag.
//!
//! Each poll asks the leader to have the awaited tables flushed at once. If the compactor then flushes only these
//! tables, it trims nothing, and tells the leader how far they are.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use granary_auth::{Action, Caller, Resource};
use granary_catalog::{CatalogSync, CatalogView};
use granary_offline_store::Warehouse;
use granary_proto::internal::change_log_client::ChangeLogClient;
use granary_proto::internal::shard_client::ShardClient;
use granary_proto::internal::shard_read_response::Result as Barrier;
use granary_proto::internal::{
    AwaitedEvents, FlushRequest, ReadLevel, ReadSegmentsRequest, RestorePhase, ShardReadRequest,
};
use granary_proto::v1::{PendingShard, WaitForOfflineRequest, WaitForOfflineResponse};
use granary_runtime::Runtime;
use granary_shard_client::{Deadline, ReplicaCallError, ReplicaClient, ReplicaPolicy, not_leader};
use granary_transport::Channel;
use granary_types::{Error, ErrorKind, FeatureGroupId, ShardId};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::trim_points::AFTER_ALL_EVENTS;
use crate::{GroupAccess, Settings};

/// The response is sent this long before the caller's deadline, so that it arrives in time.
const RESPONSE_MARGIN: Duration = Duration::from_millis(100);
/// A longer text is not searched for names, and stands for all groups.
const READS_LEN_MAX: usize = 64 << 10;
/// The pause between two polls is this part of the time so far, and at least this long.
const POLLS_PER_WAIT: u32 = 8;
const POLL_PAUSE_MIN: Duration = Duration::from_millis(15);
/// A wait that has taken this long looks whether a table is stopped.
const STOP_CHECK_AFTER: Duration = Duration::from_secs(2);
/// The most failing tables that an error names.
const NAMED_TABLES_MAX: usize = 10;

/// Waits for the offline store by polling the shards' replicas.
#[derive(Debug)]
pub(crate) struct OfflineWaiter {
    runtime: Runtime,
    catalog: watch::Receiver<Arc<CatalogView>>,
    catalog_sync: Arc<CatalogSync>,
    replicas: Arc<ReplicaClient>,
    warehouse: Arc<Warehouse>,
    wait_default: Duration,
    poll_interval: Duration,
    call_timeout: Duration,
}

/// What is awaited for the events of some groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Goal {
    /// They are in their tables.
    Flushed,
    /// They have also left the change log, for which all tables are flushed.
    Trimmed,
}

/// The progress of one shard, as sequence numbers.
#[derive(Debug, Clone, Default)]
struct Progress {
    /// The last event that was acknowledged before the call. `None` until a replica has reported it.
    target: Option<u64>,
    flushed: u64,
    /// The awaited groups whose events the shard holds, because their tables refuse the events.
    held_groups: Vec<u32>,
}

impl Progress {
    fn is_done(&self) -> bool {
        self.target.is_some_and(|target| self.flushed >= target)
    }

    fn pending(&self) -> u64 {
        self.target.unwrap_or(0).saturating_sub(self.flushed)
    }
}

/// The response with the pending events of each shard.
///
/// # Errors
/// `Unavailable` if a shard has not reported its last event.
fn response(shards: &[(ShardId, Progress)], caught_up: bool) -> Result<WaitForOfflineResponse, Error> {
    let unknown = shards.iter().filter(|(_, progress)| progress.target.is_none());
    let unknown: Vec<String> = unknown.map(|(shard, _)| shard.to_string()).collect();
    if !unknown.is_empty() {
        let (count, shards, unknown) = (unknown.len(), shards.len(), unknown.join(", "));
        let message = format!("{count} of {shards} shards did not report their last event in time: shards={unknown}");
        return Err(Error::new(ErrorKind::Unavailable, message));
    }
    let pending = shards.iter().filter(|(_, progress)| !progress.is_done());
    let pending_shards: Vec<_> =
        pending.map(|(shard, progress)| PendingShard { shard: shard.0, events: progress.pending() }).collect();
    let pending_events = pending_shards.iter().map(|shard| shard.events).sum();
    Ok(WaitForOfflineResponse { caught_up, pending_events, pending_shards })
}

pub(super) fn check_caught_up(waited: &WaitForOfflineResponse) -> Result<(), Error> {
    let message =
        || format!("the offline store is behind, see `granary status`: events_of_all_groups={}", waited.pending_events);
    if waited.caught_up { Ok(()) } else { Err(Error::new(ErrorKind::Unavailable, message())) }
}

/// Fails if a shard is not done and holds the events of a failing table. Names only groups that `caller` may describe.
fn check_tables(shards: &[(ShardId, Progress)], catalog: &CatalogView, caller: Option<&Caller>) -> Result<(), Error> {
    let pending = shards.iter().filter(|(_, progress)| !progress.is_done());
    let held: HashSet<u32> = pending.flat_map(|(_, progress)| progress.held_groups.iter().copied()).collect();
    let mut names = BTreeSet::new();
    for group in catalog.groups_with_deleted().filter(|group| held.contains(&group.id.0)) {
        if caller.map_or(Ok(true), |caller| caller.may(Action::DescribeFeatureGroup, Resource::Group(group)))? {
            names.insert(group.name.as_str());
        }
    }
    if names.is_empty() {
        return Ok(());
    }
    let names = names.into_iter().take(NAMED_TABLES_MAX).collect::<Vec<_>>().join(",");
    let what = "the offline store is behind, because the compactor cannot write a table";
    Err(Error::new(ErrorKind::Unavailable, format!("{what}; `granary status` shows the cause: feature_groups={names}")))
}

impl OfflineWaiter {
    pub(crate) fn new(
        runtime: Runtime,
        catalog: watch::Receiver<Arc<CatalogView>>,
        catalog_sync: Arc<CatalogSync>,
        replicas: Arc<ReplicaClient>,
        warehouse: Arc<Warehouse>,
        settings: &Settings,
    ) -> Self {
        let call_timeout = settings.node_call_timeout;
        Self {
            catalog_sync,
            replicas,
            warehouse,
            runtime,
            catalog,
            wait_default: settings.wait_default,
            poll_interval: settings.wait_poll_interval,
            call_timeout,
        }
    }

    /// Returns when all events that were acknowledged before the call are committed, or at the timeout.
    ///
    /// # Errors
    /// `NotFound` or `Forbidden` for the feature group; `Unavailable` if a shard has not reported its last event before
    /// the timeout, so that the number of pending events is not known, or if an awaited table fails at the timeout;
    /// `Corrupt` for a table that another program has stopped.
    pub(crate) async fn wait(
        &self,
        caller: &Caller,
        request: &WaitForOfflineRequest,
        call_timeout: Option<Duration>,
    ) -> Result<WaitForOfflineResponse, Error> {
        let until = self.runtime.instant() + self.timeout(request, call_timeout);
        let group = &request.feature_group;
        let exists = |catalog: &CatalogView| group.is_empty() || catalog.group(group).is_some();
        if !exists(&self.catalog.borrow()) {
            self.catalog_sync.run(self.call_timeout).await?;
        }
        // An old catalog may lack a group or a service that the text names. All groups are then waited for.
        let has_reads = group.is_empty() && !request.reads.is_empty();
        let uses_reads = has_reads && self.catalog_sync.run(self.call_timeout).await.is_ok();
        let catalog = Arc::clone(&self.catalog.borrow());
        if !group.is_empty() {
            GroupAccess::new(caller, Arc::clone(&catalog))?.group(Action::DescribeFeatureGroup, group)?;
        }
        let groups = match mentioned_groups(&catalog, if uses_reads { &request.reads } else { group }) {
            Some(groups) if groups.is_empty() => return response(&[], true),
            groups => groups.unwrap_or_default(),
        };
        tokio::select! {
            biased;
            waited = self.wait_until(Some(caller), &groups, Goal::Flushed, until) => waited,
            Some(stop) = self.find_stop(caller, &catalog, &groups) => Err(stop),
        }
    }

    /// The error of an awaited table that another program has stopped, so that no wait helps. Only for groups that
    /// `caller` may describe.
    fn find_stop<'a>(
        &'a self,
        caller: &'a Caller,
        catalog: &'a CatalogView,
        groups: &'a [u32],
    ) -> BoxFuture<'a, Option<Error>> {
        Box::pin(async move {
            self.runtime.sleep(STOP_CHECK_AFTER).await;
            for group in groups.iter().filter_map(|id| catalog.group_by_id(FeatureGroupId(*id))) {
                if caller.may(Action::DescribeFeatureGroup, Resource::Group(group)).ok()?
                    && let Err(stop @ granary_offline_store::Error::ForeignCommit { .. }) =
                        self.runtime.run_outside_simulation(self.warehouse.existing_table(group)).await
                {
                    return Some(Error::new(stop.kind(), stop.to_string()));
                }
            }
            None
        })
    }

    /// Waits for the tables that a query mentions in `reads`. Leaves the query a part of its `timeout`.
    ///
    /// # Errors
    /// `Unavailable` if they have not caught up by then.
    pub(crate) async fn wait_before_query(
        &self,
        caller: &Caller,
        reads: String,
        timeout: Duration,
    ) -> Result<(), Error> {
        let request = WaitForOfflineRequest { reads, ..WaitForOfflineRequest::default() };
        let waited = self.wait(caller, &request, Some(timeout.mul_f64(0.8))).await;
        waited.and_then(|waited| check_caught_up(&waited)).map_err(|error| match error.kind {
            ErrorKind::Corrupt => error,
            _ => Error {
                message: format!("{}; `--no-wait`, in Python `wait=False`, reads what is there", error.message),
                ..error
            },
        })
    }

    /// Waits until the change logs hold no event that was acknowledged before, except those of other groups whose tables fail.
    pub(crate) async fn wait_for_trim(&self, group: FeatureGroupId) -> Result<WaitForOfflineResponse, Error> {
        self.wait_until(None, &[group.0], Goal::Trimmed, self.runtime.instant() + self.wait_default).await
    }

    /// Waits for a group, or for the source of a window view, for the default time at most. Nobody is authorized.
    pub(crate) async fn wait_for(&self, group: FeatureGroupId) -> Result<WaitForOfflineResponse, Error> {
        let source = self.catalog.borrow().group_by_id(group).and_then(|it| Some(it.view.as_ref()?.source));
        self.wait_until(None, &[source.unwrap_or(group).0], Goal::Flushed, self.runtime.instant() + self.wait_default)
            .await
    }

    /// No groups stands for all groups.
    async fn wait_until(
        &self,
        caller: Option<&Caller>,
        groups: &[u32],
        goal: Goal,
        until: Instant,
    ) -> Result<WaitForOfflineResponse, Error> {
        let catalog = Arc::clone(&self.catalog.borrow());
        // The change logs of new shards are empty, while the tables may lack the last events of the lost shards.
        if catalog.recovery().phase() == RestorePhase::Filling {
            return Err(Error::new(ErrorKind::Unavailable, "a restore has not brought the tables up to date yet"));
        }
        let mut shards: Vec<(ShardId, Progress)> =
            catalog.shards().iter().map(|shard| (shard.id, Progress::default())).collect();
        let began = self.runtime.instant();
        loop {
            let remaining = until.saturating_duration_since(self.runtime.instant());
            tokio::select! {
                () = self.poll_shards(groups, goal, &mut shards) => {}
                // If a node hangs, the response still has what the others have reported.
                () = self.runtime.sleep(remaining) => {}
            }
            let caught_up = shards.iter().all(|(_, progress)| progress.is_done());
            if caught_up || self.runtime.instant() + self.poll_interval >= until || self.runtime.is_shutting_down() {
                check_tables(&shards, &catalog, caller)?;
                return response(&shards, caught_up);
            }
            let pause = (self.runtime.instant() - began) / POLLS_PER_WAIT;
            self.runtime.sleep(pause.max(POLL_PAUSE_MIN).min(self.poll_interval)).await;
        }
    }

    fn timeout(&self, request: &WaitForOfflineRequest, call_timeout: Option<Duration>) -> Duration {
        let requested = match request.timeout_ms {
            0 => self.wait_default,
            millis => Duration::from_millis(u64::from(millis)),
        };
        requested.min(call_timeout.map_or(Duration::MAX, |timeout| timeout.saturating_sub(RESPONSE_MARGIN)))
    }

    /// Polls each shard that is not done once.
    async fn poll_shards(&self, groups: &[u32], goal: Goal, shards: &mut [(ShardId, Progress)]) {
        let pending = shards.iter_mut().filter(|(_, progress)| !progress.is_done());
        join_all(pending.map(|(shard, progress)| self.poll_shard(groups, goal, *shard, progress))).await;
    }

    /// Reads the last and the trimmed sequence number of a shard's change log. The leader returns them
    /// after a linearizable read, so that they include all writes that were acknowledged before.
    async fn poll_shard(&self, groups: &[u32], goal: Goal, shard: ShardId, progress: &mut Progress) {
        let tables = FlushRequest { feature_groups: if goal == Goal::Flushed { groups.to_vec() } else { Vec::new() } };
        let request = &ReadSegmentsRequest {
            shard: shard.0,
            after_sequence: AFTER_ALL_EVENTS,
            trimmed_groups_after: AFTER_ALL_EVENTS,
            awaited: Some(AwaitedEvents { tables: Some(tables), until_sequence: progress.target.unwrap_or(0) }),
            ..ReadSegmentsRequest::default()
        };
        // Leaves time for a second and a third replica if the first one hangs.
        let deadline = Deadline(self.runtime.instant() + 3 * self.call_timeout);
        let response = self.replicas.call(shard, ReplicaPolicy::Leader, deadline, async |channel: Channel| {
            confirm_leader(&channel, shard).await?;
            Ok(ChangeLogClient::new(channel).read_segments(request.clone()).await?.into_inner())
        });
        match response.await {
            Ok(response) => {
                let flushed = response.response.trimmed_for(groups).max(response.response.flushed_sequence);
                progress.flushed = progress.flushed.max(flushed);
                progress.target = progress.target.or(Some(response.response.last_sequence));
                progress.held_groups = response.response.held.map(|held| held.groups).unwrap_or_default();
                progress.held_groups.retain(|group| groups.is_empty() || groups.contains(group));
            }
            Err(failed) => tracing::debug!(%shard, error = ?failed.error, "cannot read the change log of the shard"),
        }
    }
}

/// The ids of at least those groups that a text names, directly or through a service or a view. `None` for all groups.
fn mentioned_groups(catalog: &CatalogView, text: &str) -> Option<Vec<u32>> {
    fn words(text: &str) -> impl Iterator<Item = String> {
        text.split(|it: char| !it.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).map(str::to_lowercase)
    }
    if text.is_empty() || text.len() > READS_LEN_MAX {
        return None;
    }
    let known: HashSet<String> = words(text).collect();
    let is_named = |name: &str| words(name).all(|word| known.contains(&word));
    let versions = catalog.services().filter(|service| is_named(&service.name)).flat_map(|service| &service.versions);
    let selected: HashSet<_> = versions.flat_map(|version| &version.selections).map(|it| it.group).collect();
    let mentioned = catalog.groups_with_deleted().filter(|group| {
        let table = group.offline.as_ref().and_then(|offline| offline.data_catalog.as_ref());
        selected.contains(&group.id) || is_named(&group.name) || table.is_some_and(|it| is_named(&it.table))
    });
    Some(mentioned.map(|group| group.view.as_ref().map_or(group.id, |view| view.source).0).collect())
}

/// Sends a linearizable read without keys, after which the replica has applied all writes that were acknowledged
/// before.
async fn confirm_leader(channel: &Channel, shard: ShardId) -> Result<(), ReplicaCallError> {
    let no_keys = ShardReadRequest { shard: shard.0, level: ReadLevel::Linearizable.into(), ..Default::default() };
    match ShardClient::new(channel.clone()).read(no_keys).await?.into_inner().result {
        Some(Barrier::Rows(_)) => Ok(()),
        Some(Barrier::NotLeader(response)) => Err(not_leader(response.leader_node)),
        None => Err(ReplicaCallError::Lost(Error::new(ErrorKind::Internal, "the node's response is empty"))),
    }
}
