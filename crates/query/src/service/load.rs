//! `Load`: writes the rows that a client sends directly into the offline table (`docs/api/load.md`).
//!
//! With `online`, the newest row of each record is put instead, after the files of all others are committed. Its write id
//! follows from the load's id, so a repeated call finds in the history which puts were made.

mod check;
mod online;

use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::future::BoxFuture;
use granary_auth::{Action, Caller, Resource};
use granary_offline_store::{Load, LoadState, OfflineTable};
use granary_proto::v1::load_request::Part;
use granary_proto::v1::{InvalidRow, LoadOptions, LoadRequest, LoadResponse};
use granary_types::{Error as Refusal, ErrorKind, FeatureGroup};
use tonic::Streaming;

use self::check::{CheckedRows, RowChecker};
use self::online::NewestRows;
use super::Inner;
use super::spine_file::decode;
use super::tables::check_name;
use super::training_set::next_message;
use crate::Error;

/// The most invalid rows that a response lists.
const INVALID_ROWS_LISTED: usize = 20;
/// The most values, and the most rows, that are checked at a time.
const SLICE_VALUES: usize = 1 << 20;
const SLICE_ROWS_MAX: usize = 16_384;
/// The most memory for the files of a load. More would only make them larger than they should be.
const MEMORY_BYTES_MAX: usize = 1 << 30;

/// Where valid rows go while they arrive.
enum Destination<'a> {
    Files(&'a mut Load),
    /// Which row of a record is the newest is only known at the end.
    TemporaryFile(&'a mut NewestRows),
}

impl Inner {
    pub(super) fn load(
        self: Arc<Self>,
        caller: Caller,
        mut messages: Streaming<LoadRequest>,
    ) -> BoxFuture<'static, Result<LoadResponse, Error>> {
        Box::pin(async move {
            let Part::Options(options) = next_part(&mut messages).await? else {
                return Err(Refusal::invalid("the first message of a load must have its options").into());
            };
            let group = self.group_to_load(&caller, &options).await?;
            let table = self.intact_table(&group).await?;
            let state = table.load_state(&options.load_id).await?;
            check_repetition(&options, state)?;
            if state.is_some_and(|state| state != LoadState::PutsPending) {
                return Ok(LoadResponse { already_loaded: true, ..LoadResponse::default() });
            }
            let (memory, memory_bytes) =
                (self.engine.reserve_memory("load"), MEMORY_BYTES_MAX.min(self.settings.memory_bytes_max / 2));
            memory
                .try_resize(memory_bytes)
                .map_err(|_| Refusal::new(ErrorKind::Overloaded, "other queries have the memory for a load"))?;
            let load = table
                .begin_load(&options.load_id, caller.principal().map(|it| Arc::clone(it.name())), memory_bytes)
                .await?;
            let ahead_max = self.warehouse.settings().event_time_ahead_max;
            let checker = RowChecker { group, now_us: self.runtime.now_micros(), ahead_max, is_online: options.online };
            match options.online {
                false => load_offline(load, &checker, &mut messages).await,
                true => {
                    self.load_online(&caller, (table, load, state), &options.load_id, &checker, &mut messages).await
                }
            }
        })
    }

    async fn group_to_load(&self, caller: &Caller, options: &LoadOptions) -> Result<Arc<FeatureGroup>, Error> {
        let group = self.current_group(caller, Action::WriteHistory, &options.feature_group).await?;
        check_name("the id of a load", &options.load_id)?;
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

    async fn load_online(
        &self,
        caller: &Caller,
        (mut table, mut load, state): (OfflineTable, Load, Option<LoadState>),
        id: &str,
        checker: &RowChecker,
        messages: &mut Streaming<LoadRequest>,
    ) -> Result<LoadResponse, Error> {
        let mut newest =
            NewestRows::new(&checker.group, self.engine.temporary_file()?, self.engine.reserve_memory("load"))?;
        let mut response = receive(checker, messages, Destination::TemporaryFile(&mut newest)).await?;
        if response.invalid_rows > 0 {
            return Ok(response);
        }
        let rows = newest.finish()?;
        let mut is_first_call = false;
        if state.is_none() {
            if let Err(error) = rows.write_older(&mut load).await {
                load.abort().await;
                return Err(error);
            }
            let files = load.with_fingerprint(rows.fingerprint).commit(LoadState::PutsPending).await?;
            (response.files, is_first_call) = (files.unwrap_or(0) as u64, files.is_some());
        }
        table.refresh().await?;
        // Another call may have committed first, or the input may have changed since the interrupted one.
        if table.load_fingerprint(id).await? != Some(rows.fingerprint) {
            let message = format!("load {id} was begun with other rows, in another order, or without `online`");
            return Err(Refusal::new(ErrorKind::InUse, message).into());
        }
        let unfinished = |error: Error| {
            let error = Refusal::from(error);
            Refusal { message: format!("the load is not complete and must be repeated: {}", error.message), ..error }
        };
        response.online_records = self.put_newest(caller, &rows, id, is_first_call).await.map_err(unfinished)?;
        table.complete_load(id).await.map_err(|error| unfinished(error.into()))?;
        Ok(response)
    }
}

async fn load_offline(
    mut load: Load,
    checker: &RowChecker,
    messages: &mut Streaming<LoadRequest>,
) -> Result<LoadResponse, Error> {
    match receive(checker, messages, Destination::Files(&mut load)).await {
        Ok(response) if response.invalid_rows == 0 => Ok(match load.commit(LoadState::CompleteOffline).await? {
            Some(files) => LoadResponse { files: files as u64, ..response },
            None => LoadResponse { already_loaded: true, ..LoadResponse::default() },
        }),
        not_loaded => {
            load.abort().await;
            not_loaded
        }
    }
}

/// Checks all rows up to the message `commit`. Passes them on until one is invalid.
async fn receive(
    checker: &RowChecker,
    messages: &mut Streaming<LoadRequest>,
    mut destination: Destination<'_>,
) -> Result<LoadResponse, Error> {
    let mut response = LoadResponse::default();
    loop {
        let stream = match next_part(messages).await? {
            Part::Ipc(stream) => stream,
            Part::Commit(true) => return Ok(response),
            Part::Commit(false) | Part::Options(_) => {
                return Err(Refusal::invalid("the messages of a load are options, rows, and commit").into());
            }
        };
        let (schema, batches) = decode(stream, "the rows")?;
        checker.check_columns(&schema)?;
        // A slice with a column for each feature of the group has a bounded size.
        let step = (SLICE_VALUES / checker.group.schema.features().len()).clamp(1, SLICE_ROWS_MAX);
        let slices = |batch: RecordBatch| {
            (0..batch.num_rows()).step_by(step).map(move |first| batch.slice(first, step.min(batch.num_rows() - first)))
        };
        for batch in batches.into_iter().flat_map(slices) {
            match (checker.check(&batch)?, &mut destination) {
                (Err(invalid), _) => add_invalid(&mut response, invalid),
                (Ok(_), _) if response.invalid_rows > 0 => {}
                (Ok(CheckedRows { features, event_times }), Destination::Files(load)) => {
                    load.write(&features, &event_times).await?
                }
                (Ok(rows), Destination::TemporaryFile(newest)) => newest.add(rows)?,
            }
            response.rows += batch.num_rows() as u64;
        }
    }
}

/// Counts the invalid rows of the batch that comes after `response.rows`.
fn add_invalid(response: &mut LoadResponse, invalid: check::InvalidRows) {
    response.invalid_rows += invalid.len() as u64;
    let (before, room) = (response.rows, INVALID_ROWS_LISTED - response.first_invalid_rows.len());
    let rows = invalid.into_iter().map(|(row, reason)| InvalidRow { row: before + row as u64 + 1, reason });
    response.first_invalid_rows.extend(rows.take(room));
}

/// Refuses a load that was made before with another `online`. It would seem to succeed without doing what it says.
fn check_repetition(options: &LoadOptions, state: Option<LoadState>) -> Result<(), Refusal> {
    let Some(was_online) = state.map(|state| state != LoadState::CompleteOffline).filter(|was| *was != options.online)
    else {
        return Ok(());
    };
    let advice = if was_online {
        "with `online`: repeat it in the same way"
    } else {
        "without `online`: use `ingest` for the online store"
    };
    Err(Refusal::new(ErrorKind::InUse, format!("load {} was made {advice}", options.load_id)))
}

async fn next_part(messages: &mut Streaming<LoadRequest>) -> Result<Part, Refusal> {
    let part = next_message(messages, "the load").await?.and_then(|message| message.part);
    part.ok_or_else(|| Refusal::invalid("the load ended without the message `commit`, so nothing was loaded"))
}
