//! `Load`: writes the rows that a client sends directly into the offline table (`docs/api/load.md`).
//!
//! The table's load history says which files were loaded before, and these are skipped. With `online`, the newest row of
//! each record is put instead of written, after the files of all others are committed. Its write id follows from the
//! load's id, so a repeated call finds in the table which puts were made.

mod check;
mod online;
mod plan;
mod receive;

use std::sync::Arc;

use futures::future::BoxFuture;
use granary_auth::{Action, Caller, Resource};
use granary_ingest::LocalZone;
use granary_offline_store::{Load, LoadHistory, LoadOutcome, LoadRecord, LoadState, OfflineTable, PastLoad};
use granary_proto::v1::load_request::Part;
use granary_proto::v1::{KnownFileState, LoadOptions, LoadRequest, LoadResponse};
use granary_types::{Error as Refusal, ErrorKind, FeatureGroup};
use tonic::Streaming;

use self::check::RowChecker;
use self::online::NewestRows;
use self::plan::{ListedFile, Plan, plan};
use self::receive::{Destination, Received, Receiver, next_part};
use crate::Context;
use crate::Error;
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
    messages: Streaming<LoadRequest>,
}

impl Context {
    pub(crate) fn load(
        self: Arc<Self>,
        caller: Caller,
        messages: Streaming<LoadRequest>,
    ) -> BoxFuture<'static, Result<LoadResponse, Error>> {
        Box::pin(async move {
            let mut call = self.begin_call(&caller, messages).await?;
            if call.options.plan_only || call.has_nothing_to_load() {
                return call.finish_without_loading().await;
            }
            // Two loads leave some memory for the identifiers of their records, and for queries.
            let (memory, memory_bytes) =
                (self.query.reserve_memory("load"), MEMORY_BYTES_MAX.min(self.query.memory_bytes_max() / 8 * 3));
            memory
                .try_resize(memory_bytes)
                .map_err(|_| Refusal::new(ErrorKind::Overloaded, "other queries have the memory for a load"))?;
            let principal = caller.principal().map(|it| Arc::clone(it.name()));
            let load = call.table.begin_load(&call.options.load_id, principal, memory_bytes).await?;
            let response = match call.options.online {
                false => call.load_offline(load).await?,
                true => self.load_online(&caller, &mut call, load).await?,
            };
            Ok(LoadResponse { known_files: call.plan.known_files, ..response })
        })
    }

    async fn begin_call(&self, caller: &Caller, mut messages: Streaming<LoadRequest>) -> Result<Call, Error> {
        let Part::Options(options) = next_part(&mut messages).await? else {
            return Err(Refusal::invalid("the first message of a load must have its options").into());
        };
        let group = self.group_to_load(caller, &options).await?;
        if options.files.len() > LoadHistory::FILES_MAX {
            let (most, files) = (LoadHistory::FILES_MAX, options.files.len());
            return Err(Refusal::invalid(format!("a load has at most {most} files, so split it: files={files}")).into());
        }
        let files = options.files.iter().map(|file| ListedFile::parse(file, &group)).collect::<Result<Vec<_>, _>>()?;
        let (zone, mut table) = (LocalZone::parse(&options.time_zone)?, self.intact_table(&group).await?);
        let plan = plan(&table.load_history().await?, &group, &options, &files)?;
        let ahead_max = self.warehouse.settings().event_time_ahead_max;
        let checker = RowChecker { group, now_us: self.runtime.now_micros(), ahead_max, zone };
        Ok(Call { options, files, plan, checker, table, messages })
    }

    async fn group_to_load(&self, caller: &Caller, options: &LoadOptions) -> Result<Arc<FeatureGroup>, Error> {
        let group = self.query.current_group(caller, Action::WriteHistory, &options.feature_group).await?;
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
        Err(Refusal::invalid(format!("feature group {:?} has no {missing} store to load into", group.name)).into())
    }

    async fn load_online(&self, caller: &Caller, call: &mut Call, mut load: Load) -> Result<LoadResponse, Error> {
        let mut newest = NewestRows::new(&call.checker.group, &self.query)?;
        let Received { mut response, files } = call.receive(Destination::TemporaryFile(&mut newest)).await?;
        if response.invalid_rows > 0 {
            return Ok(response);
        }
        let (rows, is_first_call) = (newest.finish()?, call.plan.earlier.is_none());
        if is_first_call {
            if let Err(error) = rows.write_older(&mut load).await {
                load.abort().await;
                return Err(error);
            }
            let (state, fingerprint) = (LoadState::PutsPending, Some(rows.fingerprint));
            match load
                .commit(LoadRecord { state, files: files.clone(), fingerprint, again: call.loads_again() })
                .await?
            {
                LoadOutcome::Committed(files) => response.files = files as u64,
                LoadOutcome::Overtaken => return call.overtaken(&Received { response, files }).await,
            }
        }
        call.table.refresh().await?;
        if let Some(earlier) = &call.plan.earlier {
            check_resumable(earlier, rows.fingerprint, call.table.last_erasure().await?)?;
        }
        let unfinished = |error: Error| {
            let error = Refusal::from(error);
            Refusal { message: format!("the load is not complete and must be repeated: {}", error.message), ..error }
        };
        let (id, resumed_from_ms) = (&call.options.load_id, call.plan.earlier.as_ref().map(|load| load.loaded_at_ms));
        response.online_records = self.put_newest(caller, &rows, id, resumed_from_ms).await.map_err(unfinished)?;
        call.table.complete_load(id).await.map_err(|error| unfinished(error.into()))?;
        Ok(response)
    }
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

    async fn receive(&mut self, destination: Destination<'_>) -> Result<Received, Error> {
        let receiver = Receiver::new(&self.checker, &self.options, (&self.files, &self.plan.is_loaded), destination);
        receiver.run(&mut self.messages).await
    }

    async fn finish_without_loading(mut self) -> Result<LoadResponse, Error> {
        if self.files.is_empty() && !self.options.plan_only {
            let received = self.receive(Destination::Nowhere).await?;
            self.check_same_rows(&received)?;
        }
        let has_unfinished = self.plan.known_files.iter().any(|file| file.state() == KnownFileState::Unfinished);
        let already_loaded = self.has_nothing_to_load() && !has_unfinished;
        Ok(LoadResponse { already_loaded, known_files: self.plan.known_files, ..LoadResponse::default() })
    }

    /// Refuses a call without files that has the id of an earlier load, and other rows.
    fn check_same_rows(&self, received: &Received) -> Result<(), Refusal> {
        match self.plan.earlier.as_ref().filter(|earlier| self.files.is_empty() && earlier.files != received.files) {
            Some(PastLoad { id, .. }) => {
                Err(Refusal::new(ErrorKind::InUse, format!("load {id} was made with other rows: use another id")))
            }
            None => Ok(()),
        }
    }

    async fn load_offline(&mut self, mut load: Load) -> Result<LoadResponse, Error> {
        let received = match self.receive(Destination::Files(&mut load)).await {
            Ok(received) if received.response.invalid_rows == 0 => received,
            not_loaded => {
                load.abort().await;
                return not_loaded.map(|received| received.response);
            }
        };
        let (state, files) = (LoadState::CompleteOffline, received.files.clone());
        match load.commit(LoadRecord { state, files, fingerprint: None, again: self.loads_again() }).await? {
            LoadOutcome::Committed(files) => Ok(LoadResponse { files: files as u64, ..received.response }),
            LoadOutcome::Overtaken => self.overtaken(&received).await,
        }
    }

    /// The response after a concurrent call has committed some of the same files, or the same id.
    async fn overtaken(&mut self, received: &Received) -> Result<LoadResponse, Error> {
        self.table.refresh().await?;
        self.plan = plan(&self.table.load_history().await?, &self.checker.group, &self.options, &self.files)?;
        if !self.has_nothing_to_load() {
            let message =
                "nothing was loaded, because another call has loaded some of the files meanwhile: repeat the load";
            return Err(Refusal::new(ErrorKind::Unavailable, message).into());
        }
        self.check_same_rows(received)?;
        Ok(LoadResponse { already_loaded: true, ..LoadResponse::default() })
    }
}

/// Checks that a call may make the remaining puts of an interrupted load.
fn check_resumable(earlier: &PastLoad, fingerprint: u32, last_erasure: Option<u64>) -> Result<(), Refusal> {
    let reason = if earlier.fingerprint != Some(fingerprint) {
        "was begun with other rows, in another order, or with other options"
    } else if earlier.last_erasure != last_erasure {
        "was interrupted before a purge, and its remaining puts could bring an erased record back"
    } else {
        return Ok(());
    };
    Err(Refusal::new(ErrorKind::InUse, format!("load {} {reason}; `again` starts anew", earlier.id)))
}
