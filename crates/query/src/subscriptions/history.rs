//! Reads the events that a subscriber lacks from the group's table.
//!
//! A version of a table has a prefix of each stream (CP-1), and stamps rise within a stream and from a stream to its successor. So the
//! rows are sent in the order of their stamps. A long history is sorted in several rounds, each of which is one query.

use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use datafusion::dataframe::DataFrame;
use datafusion::functions::expr_fn::coalesce;
use datafusion::functions_aggregate::expr_fn::count;
use datafusion::prelude::{Expr, ident, lit};
use futures::TryStreamExt;
use futures::future::BoxFuture;
use granary_auth::Caller;
use granary_offline_store::{EFFECTIVE_STAMP, OfflineTable, WRITE_STAMP};
use granary_types::{ApiError, ErrorKind};

use super::loads::{LoadProgress, row_hash};
use super::position::Position;
use super::{Selection, Subscription};
use crate::Error;
use crate::permits::Holder;
use crate::service::ActiveCall;
use crate::tables::feed::is_logged_after;

/// About the most values that one round sorts.
const ROUND_VALUES_MAX: usize = 128 << 20;
/// A round ends at a multiple of this time.
const ROUND_STEP_NANOS: i64 = 10_000_000_000;

impl Subscription {
    /// The latest write time of the rows that the table has lost so far, in microseconds since the Unix epoch.
    pub(super) async fn history_removed_until_us(&self, selection: &Selection) -> Result<i64, Error> {
        let session = self.inner.session(&self.caller, self.cancellation.clone())?;
        session.table(&selection.group, None).await?.table.as_ref().map_or(Ok(0), removed_until_us)
    }

    /// The position after the loads that the table has now.
    pub(super) async fn end_of_loads(&self, selection: &Selection) -> Result<LoadProgress, Error> {
        let session = self.inner.session(&Caller::trusted(), self.cancellation.clone())?;
        LoadProgress::after(session.table(&selection.group, None).await?.table.as_ref()).await
    }

    /// Sends the rows of the loads that the subscriber lacks, if the table has changed since the last call.
    pub(super) async fn send_loads(&mut self) -> Result<(), Error> {
        let selection = self.select()?;
        let changed_at_us = Some(selection.version.table_changed_at_us);
        if std::mem::replace(&mut self.loads_sent_at_us, changed_at_us) == changed_at_us {
            return Ok(());
        }
        let end = self.end_of_loads(&selection).await?;
        let lacks_loads = |position: &Position| position.loads.is_some_and(|loads| loads.is_before(&end));
        if lacks_loads(&self.position)
            && let Err(error) = self.inner.wait_until_flushed(self.group).await
        {
            tracing::debug!(%error, "a subscriber gets loaded rows before earlier events");
        }
        while lacks_loads(&self.position) && self.send_history().await? {}
        Ok(())
    }

    /// Waits for a permit to run a query, and makes one round. Returns false if the table has nothing for the subscriber.
    pub(super) fn send_history(&mut self) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move {
            let _running = self.caller.start_query()?;
            let permit = self.inner.query_permits.acquire(Holder::of(&self.caller)).await;
            let (before, preemption) = (self.position.clone(), Arc::clone(&permit.preemption));
            let _call = ActiveCall::new(&self.inner.metrics.running, permit);
            tokio::select! {
                sent = self.send_round() => sent?,
                () = preemption.notified() => return Err(Error::Preempted),
            }
            Ok(self.position != before)
        })
    }

    async fn send_round(&mut self) -> Result<(), Error> {
        let (mut selection, session) = (self.select()?, self.inner.session(&self.caller, self.cancellation.clone())?);
        let opened = session.table(&selection.group, None).await?;
        let offsets = self.check_table(opened.table.as_ref()).await?;
        let erasure = last_erasure(opened.table.as_ref()).await?;
        let is_unsent_load = self.position.loads.get_or_insert_default().begin(opened.table.as_ref()).await?;
        let unsent = session.read(opened.provider)?.filter(is_unsent(&self.position)?.or(is_unsent_load))?;
        let end = end_of_round(unsent.clone(), ROUND_VALUES_MAX / selection.schema.fields().len()).await?;
        let has_column = |name: &&String| unsent.schema().has_column_with_unqualified_name(name);
        let columns: Vec<_> =
            selection.schema.fields().iter().map(|field| field.name()).filter(has_column).map(ident).collect();
        let rows = match end {
            // Parquet's statistics can use the first condition.
            Some(end) => unsent.filter(ident(WRITE_STAMP).lt(lit(end)).and(stamp().lt(lit(end))))?,
            None => unsent,
        };
        let order = [stamp(), row_hash(&selection.group)].map(|key| key.sort(true, false));
        let mut batches = rows.select(columns)?.sort(order.into())?.execute_stream().await?;
        while let Some(batch) = batches.try_next().await? {
            selection = self.select_again(&selection, erasure).await?;
            self.send(&selection, &selection.project(&batch)?).await?;
        }
        if end.is_none() {
            // The last events up to an offset may have been purged.
            for (stream, offset) in offsets {
                self.position.streams.entry(stream).and_modify(|progress| progress.sequence = offset);
            }
            self.position.finish_closed_streams(&self.streams);
            self.position.loads.iter_mut().for_each(LoadProgress::finish);
        }
        Ok(())
    }

    /// Checks that a round may go on, whose table had this last erasure.
    ///
    /// # Errors
    /// `Unavailable` if the round has other columns than the group, or may have rows that are purged.
    async fn select_again(&self, before: &Selection, erasure: Option<u64>) -> Result<Selection, Error> {
        let again =
            |what| ApiError::new(ErrorKind::Unavailable, format!("{what}, subscribe again with the last position"));
        let now = self.select()?;
        if now.schema != before.schema || now.version.schema != before.version.schema {
            return Err(again("the features have changed").into());
        }
        if now.version != before.version {
            let session = self.inner.session(&self.caller, self.cancellation.clone())?;
            if last_erasure(session.table(&now.group, None).await?.table.as_ref()).await? != erasure {
                return Err(again("a purge has changed the table").into());
            }
        }
        Ok(now)
    }

    /// Returns the offset of each stream in which the table is ahead of the subscriber.
    ///
    /// # Errors
    /// `Conflict` if the table may have lost events that the subscriber lacks, or if a restore has taken back events that it has.
    async fn check_table(&self, table: Option<&OfflineTable>) -> Result<Vec<(String, u64)>, Error> {
        let conflict =
            |what| ApiError::new(ErrorKind::Conflict, format!("{what}, so read the group again, and subscribe anew"));
        let (removed_until_us, mut offsets) = (table.map_or(Ok(0), removed_until_us)?, Vec::new());
        let open: Vec<_> = self.streams.iter().map(ToString::to_string).collect();
        for (stream, progress) in &self.position.streams {
            let offset = if let Some(table) = table { table.loaded_offset(stream).await? } else { 0 };
            if offset < progress.sequence && !open.contains(stream) {
                return Err(conflict("a restore has taken back events before the position").into());
            }
            if (offset > progress.sequence || self.position.lacks_closed_streams())
                && removed_until_us > progress.complete_until_us
            {
                return Err(conflict(
                    "the retention or a loss of data has removed rows that were written after the position",
                )
                .into());
            }
            offsets.extend((offset > progress.sequence).then(|| (stream.clone(), offset)));
        }
        Ok(offsets)
    }
}

async fn last_erasure(table: Option<&OfflineTable>) -> Result<Option<u64>, Error> {
    Ok(if let Some(table) = table { table.last_erasure().await? } else { None })
}

fn removed_until_us(table: &OfflineTable) -> Result<i64, Error> {
    let lost_until_us = table.loss_accepted_at_ms()?.map_or(0, |time_ms| time_ms.cast_signed() * 1_000);
    Ok(table.removed_history()?.map_or(0, |removed| removed.last_write_us).max(lost_until_us))
}

/// The stamp of a row's event. The marker of a restore has the write stamp of the event that it copies.
fn stamp() -> Expr {
    coalesce(vec![ident(EFFECTIVE_STAMP), ident(WRITE_STAMP)])
}

/// Whether a row is an event after the position.
fn is_unsent(position: &Position) -> Result<Expr, Error> {
    let others_until = position.lacks_closed_streams().then_some(position.others_until);
    let of_others = others_until.map_or_else(|| lit(false), |until| stamp().gt(lit(until.cast_signed())));
    let is_after =
        is_logged_after(position.streams.iter().map(|(stream, it)| (stream, it.sequence.cast_signed())), of_others)?;
    // This follows from the other conditions, but Parquet's statistics can use it.
    let earliest =
        lit(position.streams.values().map(|it| it.stamp).chain(others_until).min().unwrap_or(0).cast_signed());
    let is_late_enough = ident(WRITE_STAMP).gt(earliest.clone()).or(ident(EFFECTIVE_STAMP).gt(earliest));
    Ok(is_late_enough.and(is_after))
}

/// The first stamp that is left for a later round, so that this round has about `rows_max` rows; `None` if it can have all rows.
async fn end_of_round(rows: DataFrame, rows_max: usize) -> Result<Option<i64>, Error> {
    let steps = rows.aggregate(vec![(stamp() / lit(ROUND_STEP_NANOS)).alias("step")], vec![count(lit(1))])?;
    let (mut batches, mut taken) = (steps.sort(vec![ident("step").sort(true, false)])?.execute_stream().await?, 0);
    while let Some(batch) = batches.try_next().await? {
        let [steps, counts] = [0, 1].map(|column| batch.column(column).as_primitive::<Int64Type>().values());
        for (step, count) in steps.iter().zip(counts) {
            if taken >= rows_max.max(1) {
                return Ok(Some(step * ROUND_STEP_NANOS));
            }
            taken += *count as usize;
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use arrow::array::{ArrayRef, Int64Array, RecordBatch};
    use datafusion::prelude::SessionContext;

    use super::*;

    #[tokio::test]
    async fn a_round_ends_at_the_first_step_after_enough_rows() {
        let stamps = |steps: [Option<i64>; 5]| {
            Arc::new(Int64Array::from_iter(steps.map(|it| Some(it? * ROUND_STEP_NANOS + 1)))) as ArrayRef
        };
        let columns = [
            (WRITE_STAMP, stamps([7, 3, 3, 9, 3].map(Some))),
            (EFFECTIVE_STAMP, stamps([None, None, None, None, Some(20)])),
        ];
        let rows = SessionContext::new()
            .read_batch(RecordBatch::try_from_iter(columns).expect("equal lengths"))
            .expect("a table");
        for (rows_max, step) in [(0, Some(7)), (2, Some(7)), (3, Some(9)), (4, Some(20)), (5, None)] {
            let end = end_of_round(rows.clone(), rows_max).await.expect("a query");
            assert_eq!(end, step.map(|step| step * ROUND_STEP_NANOS), "{rows_max}");
        }
    }
}
