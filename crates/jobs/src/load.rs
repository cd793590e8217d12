//! `Load`: writes the rows that a client sends directly into the offline table (`docs/guides/load.md`).
//!
//! The table's load history says which files were loaded before, and these are skipped. With `online`, the newest row of
//! each record is put instead of written, after the files of all others are committed. Its write id follows from the
//! load history, so a repeated call finds in the table which puts were made, and [`resume`] writes the other rows. The rows to
//! put are stored with the job before the commit, so that another process can write them.
//!
//! Each batch passes [`transform`] and [`check`]. Rows with only some features are then completed by [`merge`].

mod check;
mod merge;
mod online;
mod online_merge;
mod plan;
mod receive;
mod resume;
mod transform;

use std::sync::Arc;

use futures::TryStreamExt;
use granary_auth::{Action, Caller, Resource};
use granary_ingest::LocalZone;
use granary_offline_store::{
    Load, LoadHistory, LoadOutcome, LoadRecord, LoadState, OfflineTable, PastLoad, merge_stamp,
};
use granary_proto::internal::job_decision::Decision;
use granary_proto::internal::job_input::Request;
use granary_proto::v1::job::Outcome;
use granary_proto::v1::load_request::Part;
use granary_proto::v1::{JobKind, KnownFileState, LoadOptions, LoadRequest, LoadResponse};
use granary_query::MemoryReservation;
use granary_types::{ApiError, ErrorKind, FeatureGroup};
use serde_json::json;
use tokio::sync::oneshot;
use tonic::Streaming;

use self::check::{RowChecker, merged_features};
use self::merge::PartialRows;
pub(crate) use self::online::write_ids;
use self::online::{NewestRows, SplitRows};
use self::plan::{ListedFile, Plan, plan};
use self::receive::{Destination, Received, Receiver, next_part};
use self::resume::Resumption;
use crate::Context;
use crate::Error;
use crate::error::unfinished;
use crate::job::{RunningJob, reason_to_stop};
use crate::operation::{Operation, Work, work};
use granary_types::names::check_path_name;

/// The most memory for the files of a load. More would only make them larger than they should be.
const MEMORY_BYTES_MAX: usize = 1 << 30;

/// A call whose options are checked.
struct Call {
    options: LoadOptions,
    files: Vec<ListedFile>,
    plan: Plan,
    checker: RowChecker,
    table: OfflineTable,
    /// [`PastLoad::merged_at_us`], once a merge has begun.
    merged_at_us: Option<i64>,
}

/// The messages of a client. The channel is closed when they are dropped.
struct Messages {
    stream: Streaming<LoadRequest>,
    _in_use: oneshot::Sender<()>,
}

impl Context {
    pub(crate) async fn plan_load(&self, caller: &Caller, options: LoadOptions) -> Result<LoadResponse, Error> {
        Ok(Box::pin(self.begin_call(caller, options, true)).await?.into_plan())
    }

    /// Reads the options of a load. The returned channel is closed when the job needs no more messages.
    pub(crate) async fn load(
        self: Arc<Self>,
        caller: &Caller,
        mut stream: Streaming<LoadRequest>,
    ) -> Result<(Operation, oneshot::Receiver<()>), Error> {
        let Part::Options(options) = next_part(&mut stream).await? else {
            return Err(ApiError::invalid("the first message of a load must have its options").into());
        };
        let call = Box::pin(self.begin_call(caller, options, false)).await?;
        let (options, group) =
            (LoadOptions { files: Vec::new(), ..call.options.clone() }, Arc::clone(&call.checker.group));
        let (_in_use, released) = oneshot::channel();
        let work = work(move |job| async move {
            self.run_load(&job, call, Messages { stream, _in_use }).await.map(Outcome::Load)
        });
        Ok((operation(options, group, work), released))
    }

    /// Completes the load of a process that has died, if that process has committed it.
    pub(crate) async fn resume_load(
        self: Arc<Self>,
        caller: &Caller,
        options: LoadOptions,
        decision: Option<Decision>,
    ) -> Result<Operation, Error> {
        let (group, id) = (self.group_to_load(caller, &options).await?, options.load_id.clone());
        let work = work(move |job| async move {
            let Some(Decision::Complete(response)) = decision else {
                return Err(decision
                    .as_ref()
                    .and_then(reason_to_stop)
                    .expect("a takeover decides about a load")
                    .into());
            };
            let mut table = self.intact_table(&job.groups[0]).await?;
            let Some(load) = table.load_history().await?.find(&id).cloned() else {
                let message = "the job's process has stopped during the commit, which it may still make if it was only \
                               paused: repeat the load, which skips the files that were loaded";
                return Err(ApiError::new(ErrorKind::Unknown, message).into());
            };
            if load.state == LoadState::PutsPending {
                let load = check_resumable(&mut table, &id, load.fingerprint).await?;
                let rows = self.query.download_rows(&job.store.rows_path(&job.id)).await;
                let rows = SplitRows::of_newest(&job.groups[0], rows.map_err(|error| unfinished("load", error))?)?;
                let rows = rows.for_later_group(&job.groups[0], &load);
                let resumption = Resumption { context: &self, job: &job, rows: &rows, earlier: &load };
                complete(&mut table, &id, Box::pin(resumption.run()).await).await?;
            }
            Ok(Outcome::Load(response))
        });
        Ok(operation(options, group, work))
    }

    async fn run_load(&self, job: &RunningJob, mut call: Call, messages: Messages) -> Result<LoadResponse, Error> {
        if call.has_nothing_to_load() {
            if call.files.is_empty() {
                call.check_same_rows(&self.receive(job, &call, messages, Destination::Nowhere).await?)?;
            }
            return Ok(call.into_plan());
        }
        let response = match (call.plan.earlier.clone(), call.options.online) {
            (Some(earlier), _) => Box::pin(self.repeat_load(job, &mut call, messages, &earlier)).await?,
            (None, is_online) => {
                let (load, _memory) = self.begin_load(job, &mut call).await?;
                match is_online {
                    false => Box::pin(self.load_offline(job, &mut call, messages, load)).await?,
                    true => Box::pin(self.load_online(job, &mut call, messages, load)).await?,
                }
            }
        };
        Ok(LoadResponse { known_files: call.plan.known_files, ..response })
    }

    /// Waits for memory, and returns a load with the reservation that must outlive it.
    async fn begin_load(&self, job: &RunningJob, call: &mut Call) -> Result<(Load, MemoryReservation), Error> {
        // Two loads leave some memory for the identifiers of their records, and for queries.
        let memory = self.reserve_memory(job, MEMORY_BYTES_MAX.min(self.query.memory_bytes_max() / 8 * 3)).await?;
        let principal = job.caller.principal().map(|it| Arc::clone(it.name()));
        let mut load =
            call.table.begin_load(&call.options.load_id, principal, call.options.online, memory.size()).await?;
        if call.checker.merged.is_some() {
            job.watch_purges().await?;
            call.table.refresh().await?;
            let files: Vec<_> = call.files.iter().map(|file| file.entry).collect();
            if let Some(PastLoad { id, .. }) = call.table.load_history().await?.unfinished(&files) {
                let message =
                    format!("a merge would miss the remaining puts of load {id}: wait for that load, or repeat it");
                return Err(ApiError::new(ErrorKind::InUse, message).into());
            }
            call.begin_merge(load.begin_merge());
        }
        Ok((load, memory))
    }

    /// Receives and checks all rows, and passes them on unless some are invalid. The rows of a merge are completed first.
    async fn receive(
        &self,
        job: &RunningJob,
        call: &Call,
        mut messages: Messages,
        mut destination: Destination<'_, '_>,
    ) -> Result<Received, Error> {
        job.counted_step("receive rows", 0, "rows");
        let Some(merged_at_us) = call.merged_at_us else {
            return Box::pin(Receiver::new(job, &self.query, call, destination).run(&mut messages.stream)).await;
        };
        let mut rows = PartialRows::new(&call.checker, &self.query)?;
        let receiver = Receiver::new(job, &self.query, call, Destination::Partial(&mut rows));
        let received = Box::pin(receiver.run(&mut messages.stream)).await?;
        drop(messages);
        if received.response.invalid_rows == 0 {
            let merged = async {
                let mut merged = rows.merge(self, job, merge_stamp(merged_at_us, &received.files)).await?;
                while let Some(rows) = job.unless_stopped(merged.try_next()).await? {
                    job.advance(rows.event_times.len());
                    destination.add(rows).await?;
                }
                Ok::<_, Error>(())
            };
            if let Err(error) = Box::pin(merged).await {
                return Err(match self.group_after_drop(&call.checker.group).await {
                    Some(_) => {
                        granary_offline_store::Error::LoadOutdated { reason: "a feature was dropped meanwhile" }.into()
                    }
                    None => self.explain_failure(job, error).await,
                });
            }
        }
        Ok(received)
    }

    async fn begin_call(&self, caller: &Caller, options: LoadOptions, is_preview: bool) -> Result<Call, Error> {
        let group = self.group_to_load(caller, &options).await?;
        if options.files.len() > LoadHistory::FILES_MAX {
            let (most, files) = (LoadHistory::FILES_MAX, options.files.len());
            return Err(
                ApiError::invalid(format!("a load has at most {most} files, so split it: files={files}")).into()
            );
        }
        let files = options.files.iter().map(|file| ListedFile::parse(file, &group, &options));
        let (files, merged) =
            (files.collect::<Result<Vec<_>, _>>()?, merged_features(&group, &options.merged_features)?);
        let (zone, mut table) = (LocalZone::parse(&options.time_zone)?, self.intact_table(&group).await?);
        let plan = plan(&table.load_history().await?, &group, &options, &files, is_preview)?;
        let ahead_max = self.warehouse.settings().event_time_ahead_max;
        let checker = RowChecker { group, merged, now_us: self.runtime.now_micros(), ahead_max, zone };
        Ok(Call { options, files, plan, checker, table, merged_at_us: None })
    }

    async fn group_to_load(&self, caller: &Caller, options: &LoadOptions) -> Result<Arc<FeatureGroup>, Error> {
        let group = self.query.current_group(caller, Action::WriteHistory, &options.feature_group).await?;
        group.check_not_view("loaded")?;
        check_path_name("the id of a load", &options.load_id)?;
        if options.online {
            caller.authorize(Action::PutRecord, Resource::Group(&group))?;
            caller.authorize(Action::BatchWriteRecord, Resource::Group(&group))?;
        }
        let missing = match (&group.offline, &group.online) {
            (None, _) => "offline",
            (_, None) if options.online => "online",
            _ => return Ok(group),
        };
        let is_online_merge = group.offline.is_none() && !options.merged_features.is_empty();
        let hint = if is_online_merge { ": use an update to change some features of an online record" } else { "" };
        Err(ApiError::invalid(format!("feature group {:?} has no {missing} store to load into{hint}", group.name))
            .into())
    }

    async fn load_offline(
        &self,
        job: &RunningJob,
        call: &mut Call,
        messages: Messages,
        mut load: Load,
    ) -> Result<LoadResponse, Error> {
        let received = async {
            let mut received = self.receive(job, call, messages, Destination::Files(&mut load)).await?;
            if received.response.invalid_rows == 0 {
                job.step("write the files");
                received.response.files = load.flush().await? as u64;
                job.begin_commit_of_load(received.response.clone()).await?;
                call.check_merge_is_current(job).await?;
            }
            Ok(received)
        };
        let received = match received.await {
            Ok(received) if received.response.invalid_rows == 0 => received,
            not_loaded => {
                load.abort().await;
                return not_loaded.map(|received| received.response);
            }
        };
        let (state, files) = (LoadState::CompleteOffline, received.files.clone());
        match load.commit(LoadRecord { state, files, fingerprint: None, again: call.loads_again() }).await? {
            LoadOutcome::Committed => Ok(received.response),
            LoadOutcome::Overtaken => call.overtaken(&received).await,
        }
    }

    async fn load_online(
        &self,
        job: &RunningJob,
        call: &mut Call,
        messages: Messages,
        mut load: Load,
    ) -> Result<LoadResponse, Error> {
        let (Received { mut response, files }, rows) = self.receive_and_split(job, call, messages).await?;
        let Some(rows) = rows else { return Ok(response) };
        let prepared = async {
            job.watch_purges().await?;
            if let Some(merged_at_us) = call.merged_at_us {
                Box::pin(self.check_online_merge(job, &rows, merge_stamp(merged_at_us, &files))).await?;
            }
            job.step("write the files");
            rows.write_older(job, &mut load).await?;
            response.files = load.flush().await? as u64;
            self.begin_puts(job, &rows, &response).await?;
            call.check_merge_is_current(job).await
        };
        if let Err(error) = prepared.await {
            load.abort().await;
            return Err(error);
        }
        let (state, fingerprint) = (LoadState::PutsPending, Some(rows.fingerprint));
        let record = LoadRecord { state, files: files.clone(), fingerprint, again: call.loads_again() };
        let (number, group) = (load.call(), Arc::clone(&rows.group));
        if load.commit(record).await? == LoadOutcome::Overtaken {
            return call.overtaken(&Received { response, files }).await;
        }
        let mut put = match call.merged_at_us {
            None => Box::pin(self.put_newest(job, &rows, number)).await,
            Some(_) => Box::pin(self.backdate_newest(job, call, rows.clone(), &group)).await,
        };
        // A repetition could not complete the load, because its files have a column that is no feature any more.
        if put.is_err()
            && let Some(group) = self.group_after_drop(&group).await
        {
            put = Box::pin(self.backdate_newest(job, call, rows, &group)).await;
        }
        complete(&mut call.table, &call.options.load_id, put).await?;
        Ok(response)
    }

    /// Writes the newest rows that a load which was just committed has not put. For a merge these are all, because a put
    /// would undo the writes since the merge has read.
    async fn backdate_newest(
        &self,
        job: &RunningJob,
        call: &mut Call,
        rows: SplitRows,
        group: &Arc<FeatureGroup>,
    ) -> Result<(), Error> {
        let earlier = &check_resumable(&mut call.table, &call.options.load_id, Some(rows.fingerprint)).await?;
        Resumption { context: self, job, rows: &rows.for_later_group(group, earlier), earlier }.run().await
    }

    /// The present version of a group, if it has dropped features since.
    async fn group_after_drop(&self, group: &FeatureGroup) -> Option<Arc<FeatureGroup>> {
        let present = self.query.current_group(&Caller::trusted(), Action::WriteHistory, &group.name).await.ok()?;
        (present.id == group.id && present.schema.last_drop() > group.schema.last_drop()).then_some(present)
    }

    /// Makes the remaining puts of a load whose files are committed.
    async fn repeat_load(
        &self,
        job: &RunningJob,
        call: &mut Call,
        messages: Messages,
        earlier: &PastLoad,
    ) -> Result<LoadResponse, Error> {
        let schema = &call.checker.group.schema;
        if schema.dropped().iter().skip(earlier.dropped_features).any(|old| schema.by_name(&old.feature.name).is_some())
        {
            let message =
                format!("load {} is older than a feature whose name it has used; `again` starts anew", earlier.id);
            return Err(ApiError::new(ErrorKind::InUse, message).into());
        }
        if let Some(merged_at_us) = earlier.merged_at_us {
            job.watch_purges().await?;
            call.begin_merge(merged_at_us);
        }
        let (Received { response, .. }, rows) = self.receive_and_split(job, call, messages).await?;
        let Some(rows) = rows else { return Ok(response) };
        job.wait_for_same_load(&self.runtime, &earlier.id).await?;
        job.watch_purges().await?;
        check_resumable(&mut call.table, &earlier.id, Some(rows.fingerprint)).await?;
        self.begin_puts(job, &rows, &response).await?;
        job.check_no_same_load(&earlier.id).await?;
        call.check_merge_is_current(job).await?;
        // A revert marks the load, and then looks for its job. So at least one of the two sees the other.
        let earlier = &check_resumable(&mut call.table, &earlier.id, Some(rows.fingerprint)).await?;
        if earlier.state != LoadState::PutsPending {
            return Ok(response);
        }
        let resumed = Box::pin(Resumption { context: self, job, rows: &rows, earlier }.run()).await;
        complete(&mut call.table, &earlier.id, resumed).await?;
        Ok(response)
    }

    /// Receives the rows of a load with `online`. Returns no rows if some are invalid.
    async fn receive_and_split(
        &self,
        job: &RunningJob,
        call: &Call,
        messages: Messages,
    ) -> Result<(Received, Option<SplitRows>), Error> {
        let mut newest = NewestRows::new(&call.checker.group, call.merged_at_us.is_some(), &self.query)?;
        let mut received = self.receive(job, call, messages, Destination::TemporaryFile(&mut newest)).await?;
        if received.response.invalid_rows > 0 {
            return Ok((received, None));
        }
        let rows = newest.finish(self.runtime.now_micros())?;
        received.response.online_records = rows.newest_count() as u64;
        Ok((received, Some(rows)))
    }

    /// Stores the newest rows for a takeover. After that the job cannot be cancelled.
    async fn begin_puts(&self, job: &RunningJob, rows: &SplitRows, response: &LoadResponse) -> Result<(), Error> {
        let begun = async {
            rows.spool_newest(&self.query)?.upload(&*job.store.objects, &job.store.rows_path(&job.id)).await?;
            Ok(job.begin_writes(response.clone()).await?)
        };
        match begun.await {
            // A purge deletes the objects that a stalled job is writing.
            Err(error) => Err(self.explain_failure(job, error).await),
            begun => begun,
        }
    }
}

/// Records in the load history that the newest rows are online, if `written` says so.
async fn complete(table: &mut OfflineTable, id: &str, written: Result<(), Error>) -> Result<(), Error> {
    written.map_err(|error| unfinished("load", error))?;
    table.complete_load(id).await.map_err(|error| unfinished("load", Error::from(error)))
}

fn operation(options: LoadOptions, group: Arc<FeatureGroup>, work: Work) -> Operation {
    let details = json!({
        "load_id": options.load_id, "online": options.online, "again": options.again, "merge": options.merged_features,
    });
    Operation { request: Request::Load(options), groups: vec![group], action: Action::WriteHistory, details, work }
}

impl Call {
    fn has_nothing_to_load(&self) -> bool {
        match &self.plan.earlier {
            Some(earlier) => earlier.state != LoadState::PutsPending,
            None => !self.files.is_empty() && !self.plan.is_loaded.contains(&true),
        }
    }

    /// Rows that come without files are never skipped, so only the id says whether they were loaded.
    fn loads_again(&self) -> bool {
        self.options.again || self.files.is_empty()
    }

    /// In a group that uses the write time, the rows of a merge get the time from which the merge counts.
    fn begin_merge(&mut self, merged_at_us: i64) {
        self.merged_at_us = Some(merged_at_us);
        if self.checker.group.uses_write_time {
            self.checker.now_us = merged_at_us;
        }
    }

    /// Refuses a merge that may have copied values which a revert has taken back. Call it after the job's decision,
    /// because a revert that begins later then finds this job.
    async fn check_merge_is_current(&self, job: &RunningJob) -> Result<(), Error> {
        match self.merged_at_us {
            Some(_) => Ok(job.check_none_ran(JobKind::Revert).await?),
            None => Ok(()),
        }
    }

    /// The response of a call that loads nothing.
    fn into_plan(self) -> LoadResponse {
        let has_unfinished = self.plan.known_files.iter().any(|file| file.state() == KnownFileState::Unfinished);
        let already_loaded = self.has_nothing_to_load() && !has_unfinished;
        LoadResponse { already_loaded, known_files: self.plan.known_files, ..LoadResponse::default() }
    }

    /// Refuses a call without files that has the id of an earlier load, and other rows.
    fn check_same_rows(&self, received: &Received) -> Result<(), ApiError> {
        match self.plan.earlier.as_ref().filter(|earlier| self.files.is_empty() && earlier.files != received.files) {
            Some(PastLoad { id, .. }) => {
                Err(ApiError::new(ErrorKind::InUse, format!("load {id} was made with other rows: use another id")))
            }
            None => Ok(()),
        }
    }

    /// The response after a concurrent call has committed some of the same files, or the same id.
    async fn overtaken(&mut self, received: &Received) -> Result<LoadResponse, Error> {
        self.table.refresh().await?;
        self.plan = plan(&self.table.load_history().await?, &self.checker.group, &self.options, &self.files, false)?;
        if !self.has_nothing_to_load() {
            let message =
                "nothing was loaded, because another call has loaded some of the files meanwhile: repeat the load";
            return Err(ApiError::new(ErrorKind::Unavailable, message).into());
        }
        self.check_same_rows(received)?;
        Ok(LoadResponse { already_loaded: true, ..LoadResponse::default() })
    }
}

/// Returns the present state of an interrupted load, if a call may make its remaining puts.
async fn check_resumable(table: &mut OfflineTable, id: &str, fingerprint: Option<u32>) -> Result<PastLoad, Error> {
    table.refresh().await?;
    let reason = match table.load_history().await?.find(id) {
        None => "is no longer remembered",
        Some(load) if load.fingerprint != fingerprint => {
            "was begun with other rows, in another order, or with other options"
        }
        Some(load) if load.is_reverted => "was interrupted and then reverted, so leave its files out",
        Some(load) if load.erased.is_overflown => {
            "was interrupted before too many purges, and its remaining puts could bring an erased record back"
        }
        Some(load) => return Ok(load.clone()),
    };
    Err(ApiError::new(ErrorKind::InUse, format!("load {id} {reason}; `again` with a new id starts anew")).into())
}
