//! `Load`: writes the rows that a client sends into the offline table as files, and then into the online store
//! (`docs/guides/load.md`).
//!
//! The table's load history says which files were loaded before, and these are skipped. For the online store, the rows
//! are also sorted, and [`online`] sends the newest row of each record to its shard after the commit. If that is
//! interrupted, [`resume`] reads the rows back from the table.
//!
//! Each batch passes [`transform`], [`check`] and [`new_rows`]. Rows with only some features are then completed by [`merge`].

pub(crate) mod check;
mod merge;
mod new_rows;
mod online;
mod plan;
mod receive;
mod resume;
pub(crate) mod row_hashes;
mod transform;

use std::sync::Arc;

use futures::TryStreamExt;
use granary_auth::{Action, Caller, Resource};
use granary_catalog::PATCH_VERSION;
use granary_ingest::LocalZone;
use granary_offline_store::{Load, LoadHistory, LoadOutcome, LoadRecord, LoadState, Named, OfflineTable, PastLoad};
use granary_proto::internal::job_input::Request;
use granary_proto::v1::job::Outcome;
use granary_proto::v1::load_request::Part;
use granary_proto::v1::{KnownFileState, LoadOptions, LoadRequest, LoadResponse};
use granary_query::MemoryReservation;
use granary_types::{ApiError, ErrorKind, FeatureGroup, WriteStamp, horizon};
use serde_json::json;
use tokio::sync::oneshot;
use tonic::Streaming;

use self::check::{RowChecker, merged_features};
use self::merge::PartialRows;
use self::new_rows::NewRows;
use self::online::{OnlineRows, incomplete};
use self::plan::{ListedFile, Plan, plan};
use self::receive::{Destination, Received, Receiver, next_part};
pub(crate) use self::resume::features_of;
use self::resume::resumable;
use crate::bulk::{BulkWriter, Sorter};
use crate::error::unfinished;
use crate::job::RunningJob;
use crate::operation::{Operation, Work, work};
use crate::{Context, Error};
use granary_types::names::check_path_name;

/// The most memory for a load. More would only make its files larger than they should be.
const MEMORY_BYTES_MAX: usize = 1 << 30;

/// A call whose options are checked.
struct Call {
    options: LoadOptions,
    files: Vec<ListedFile>,
    plan: Plan,
    checker: RowChecker,
    table: OfflineTable,
}

/// The messages of a client. The channel is closed when they are dropped.
struct Messages {
    stream: Streaming<LoadRequest>,
    throttled: oneshot::Sender<ApiError>,
}

impl Messages {
    /// Reads all messages. If the stream is throttled, the call gets that error too, so that its client repeats the load.
    async fn read(mut self, receiver: Receiver<'_, '_>) -> Result<Received, Error> {
        let received = Box::pin(receiver.run(&mut self.stream)).await;
        if let Err(Error::Refused(error)) = &received
            && error.retry_after().is_some()
        {
            self.throttled.send(error.clone()).ok();
        }
        received
    }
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
    ) -> Result<(Operation, oneshot::Receiver<ApiError>), Error> {
        let Part::Options(options) = next_part(&mut stream).await? else {
            return Err(ApiError::invalid("the first message of a load must have its options").into());
        };
        let call = Box::pin(self.begin_call(caller, options, false)).await?;
        let (options, group) =
            (LoadOptions { files: Vec::new(), ..call.options.clone() }, Arc::clone(&call.checker.group));
        let (throttled, released) = oneshot::channel();
        let work = work(move |job| async move {
            self.run_load(&job, call, Messages { stream, throttled }).await.map(Outcome::Load)
        });
        Ok((operation(options, group, work), released))
    }

    async fn run_load(&self, job: &RunningJob, mut call: Call, messages: Messages) -> Result<LoadResponse, Error> {
        if call.has_nothing_to_load() {
            if call.files.is_empty() {
                call.check_same_rows(&self.receive(job, &call, messages, Destination::Nowhere).await?)?;
            }
            return Ok(call.into_plan());
        }
        let response = match (&call.plan.earlier, call.is_online()) {
            (Some(_), _) => Box::pin(self.repeat_load(job, &mut call, messages)).await?,
            (None, false) => Box::pin(self.load_offline(job, &mut call, messages)).await?,
            (None, true) => Box::pin(self.load_online(job, &mut call, messages)).await?,
        };
        Ok(LoadResponse { known_files: call.plan.known_files, ..response })
    }

    async fn reserve_for_load(&self, job: &RunningJob) -> Result<MemoryReservation, ApiError> {
        self.reserve_memory(job, MEMORY_BYTES_MAX.min(self.query.job_memory_bytes_max())).await
    }

    /// Receives and checks all rows, and passes them on unless some are invalid. The rows of a merge are completed first.
    async fn receive(
        &self,
        job: &RunningJob,
        call: &Call,
        messages: Messages,
        mut destination: Destination<'_, '_>,
    ) -> Result<Received, Error> {
        job.counted_step("receive rows", 0, "rows");
        let new_rows = NewRows::new(self, call).await?;
        if call.checker.merged.is_none() {
            return messages.read(Receiver::new(job, &self.query, call, new_rows, destination)).await;
        }
        let mut rows = PartialRows::new(&call.checker, &self.query)?;
        let receiver = Receiver::new(job, &self.query, call, new_rows, Destination::Partial(&mut rows));
        let received = messages.read(receiver).await?;
        if received.response.invalid_rows == 0 {
            let merged = async {
                let mut merged = rows.merge(self, job).await?;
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
        let ahead_max = horizon::ahead_max(&group.tags, self.warehouse.settings().event_time_ahead_max);
        let mut kept = caller.protected_features(&group)?.ordinals();
        kept.retain(|feature| merged.as_ref().is_some_and(|merged| !merged.contains(feature)));
        let checker = RowChecker { group, merged, kept, now_us: self.runtime.now_micros(), ahead_max, zone };
        Ok(Call { options, files, plan, checker, table })
    }

    async fn group_to_load(&self, caller: &Caller, options: &LoadOptions) -> Result<Arc<FeatureGroup>, Error> {
        let group = self.query.current_group(caller, Action::WriteHistory, &options.feature_group).await?;
        group.check_not_view("loaded")?;
        match merged_features(&group, &options.merged_features)? {
            Some(merged) => {
                let catalog = Arc::clone(&self.catalog.borrow());
                if catalog.membership().is_formed() {
                    catalog.membership().check_version(PATCH_VERSION, "merges")?;
                }
                caller.protected_features(&group)?.check_writable(merged, "leave the feature out of the merge")?
            }
            None => _ = caller.authorize_operation(granary_auth::Operation::LOAD, Resource::Group(&group))?,
        }
        check_path_name("the id of a load", &options.load_id)?;
        if fills_online_store(options, &group) {
            BulkWriter::authorize(caller, &group)?;
        } else if options.records_per_second > 0 {
            return Err(
                ApiError::invalid("only a load into the online store takes a limit of records per second").into()
            );
        }
        let missing = match (&group.offline, &group.online) {
            (None, _) => "offline",
            (_, None) if options.online() => "online",
            _ => return Ok(group),
        };
        let is_online_merge = group.offline.is_none() && !options.merged_features.is_empty();
        let hint = if is_online_merge { ": a put with `merge` changes some features of online records" } else { "" };
        Err(ApiError::invalid(format!("feature group {:?} has no {missing} store to load into{hint}", group.name))
            .into())
    }

    /// Whether a source of the group is replaying its rejected messages.
    async fn has_replay(&self, group: &FeatureGroup) -> Result<bool, Error> {
        let sources = self.sources_of(group);
        if sources.is_empty() {
            return Ok(false);
        }
        let catalog = self.router.for_caller(Caller::trusted()).current_catalog().await?;
        Ok(catalog.sources().any(|it| sources.contains(&it.id) && it.replay.is_some_and(|replay| !replay.is_done)))
    }

    async fn load_offline(&self, job: &RunningJob, call: &mut Call, messages: Messages) -> Result<LoadResponse, Error> {
        let memory = self.reserve_for_load(job).await?;
        let after = match self.has_replay(&call.checker.group).await? {
            // The shards then refuse the writes that the replay has checked before this load.
            true => *BulkWriter::new(self, job, &call.options).valid_stamps().await?.start(),
            false => WriteStamp::default(),
        };
        let mut load = call.begin_load(job, &memory, after).await?;
        let received = async {
            let mut received = self.receive(job, call, messages, Destination::Files(&mut load)).await?;
            if received.response.invalid_rows == 0 {
                job.step("write the files");
                received.response.files = load.flush().await? as u64;
                job.begin_commit_of_load(received.response.clone()).await?;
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
        match load.commit(call.record(LoadState::CompleteOffline, &received)).await? {
            LoadOutcome::Committed => Ok(received.response),
            LoadOutcome::Overtaken => call.overtaken(&received).await,
        }
    }

    async fn load_online(&self, job: &RunningJob, call: &mut Call, messages: Messages) -> Result<LoadResponse, Error> {
        let (memory, writer) = (self.reserve_for_load(job).await?, BulkWriter::new(self, job, &call.options));
        let sort_memory = memory.split(Sorter::memory_bytes(&self.query).min(memory.size() / 3));
        let mut rows = OnlineRows::new(self, &call.checker, sort_memory);
        let stamps = writer.valid_stamps().await?;
        let mut load = call.begin_load(job, &memory, *stamps.start()).await?;
        if load.first_write_us() > stamps.end().micros() {
            let message = "the query service or the table's write times are far ahead of a shard, so a clock is wrong";
            return Err(ApiError::new(ErrorKind::Unavailable, message).into());
        }
        let prepared = async {
            let destination = Destination::BothStores { load: &mut load, rows: &mut rows };
            let mut received = self.receive(job, call, messages, destination).await?;
            if received.response.invalid_rows > 0 {
                return Ok((received, None));
            }
            job.watch_purges().await?;
            job.step("write the files");
            let (rows, fingerprint) = rows.finish();
            let (files, rows) = tokio::join!(load.flush(), job.unless_stopped(rows.finish()));
            let rows = rows?;
            received.response.files = files? as u64;
            job.begin_writes(received.response.clone()).await?;
            Ok((received, Some((rows, fingerprint))))
        };
        let (received, rows, fingerprint) = match prepared.await {
            Ok((received, Some((rows, fingerprint)))) => (received, rows, Some(fingerprint)),
            not_loaded => {
                load.abort().await;
                return not_loaded.map(|(received, _)| received.response);
            }
        };
        let record = LoadRecord { fingerprint, ..call.record(LoadState::OnlinePending, &received) };
        if load.commit(record).await? == LoadOutcome::Overtaken {
            return call.overtaken(&received).await;
        }
        drop(memory);
        let load =
            resumable(&mut call.table, &call.options.load_id).await.map_err(|error| unfinished("load", error))?;
        let filled = self.fill_online_store(job, &writer, &load, (&rows, None)).await;
        Ok(LoadResponse { online_records: filled.map_err(|error| incomplete(&load, error))?, ..received.response })
    }

    /// The present version of a group, if it has dropped features since.
    async fn group_after_drop(&self, group: &FeatureGroup) -> Option<Arc<FeatureGroup>> {
        let present = self.query.current_group(&Caller::trusted(), Action::WriteHistory, &group.name).await.ok()?;
        (present.id == group.id && present.schema.last_drop() > group.schema.last_drop()).then_some(present)
    }
}

/// Whether the rows of a load are for the online store too.
fn fills_online_store(options: &LoadOptions, group: &FeatureGroup) -> bool {
    options.online.unwrap_or(group.online.is_some())
}

fn operation(options: LoadOptions, group: Arc<FeatureGroup>, work: Work) -> Operation {
    let options = LoadOptions { online: Some(fills_online_store(&options, &group)), ..options };
    let details = json!({
        "load_id": options.load_id, "online": options.online, "again": options.again, "merge": options.merged_features,
    });
    Operation { request: Request::Load(options), groups: vec![group], action: Action::WriteHistory, details, work }
}

impl Call {
    fn is_online(&self) -> bool {
        fills_online_store(&self.options, &self.checker.group)
    }

    fn has_nothing_to_load(&self) -> bool {
        match &self.plan.earlier {
            Some(earlier) => earlier.state != LoadState::OnlinePending,
            None => !self.files.is_empty() && !self.plan.is_loaded.contains(&true),
        }
    }

    fn record(&self, state: LoadState, received: &Received) -> LoadRecord {
        // Of rows without a path, only the id says whether they were loaded.
        let again = self.options.again || self.files.iter().all(|file| file.path.is_empty());
        let (files, compared_until) = (received.files.clone(), self.plan.last_load);
        LoadRecord { state, files, fingerprint: None, again, compared_until }
    }

    /// Begins a load whose rows have later stamps than `after`. `memory` must outlive it.
    async fn begin_load(
        &mut self,
        job: &RunningJob,
        memory: &MemoryReservation,
        after: WriteStamp,
    ) -> Result<Load, Error> {
        let principal = job.caller.principal().map(|it| Arc::clone(it.name()));
        let patch =
            self.checker.merged.as_ref().map(|merged| Named::patch(&self.checker.group, merged.iter().copied()));
        let kind = (self.is_online(), patch.as_ref());
        let mut load = self.table.begin_load(&self.options.load_id, principal, kind, memory.size()).await?;
        load.begin_after(after);
        if self.options.records_per_second > 0 {
            load.use_one_processor();
        }
        if self.checker.merged.is_some() {
            job.watch_purges().await?;
        }
        self.set_write_time(load.first_write_us());
        Ok(load)
    }

    /// In a group that uses the write time, all rows get the time from which the load counts as their event time.
    fn set_write_time(&mut self, first_write_us: i64) {
        if self.checker.group.uses_write_time {
            self.checker.now_us = first_write_us;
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
