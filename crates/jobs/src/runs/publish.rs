//! Loads the newest rows of a scheduled view's table into the online store.
//!
//! The rows come from the table, so a repetition writes the same values, and an older run loses by its event time. Only a
//! run that was replaced has other values with the same event time. Therefore one job at a time publishes a view.

use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::TimestampMicrosecondType;
use futures::TryStreamExt;
use granary_auth::Caller;
use granary_placement::SLOT_COUNT;
use granary_proto::v1::LoadResponse;
use granary_types::schedule::PERIOD_END;
use granary_types::{ApiError, ErrorKind, EventTime, FeatureGroup, WriteStamp};

use super::Runs;
use crate::Error;
use crate::bulk::{BulkWriter, RowEncoder, SortedRows, Sorter};
use crate::job::RunningJob;
use crate::load::features_of;

impl Runs {
    /// Publishes what the run log says is missing, and then marks the view as ready.
    pub(super) async fn publish(&self, job: &RunningJob, view: &Arc<FeatureGroup>) -> Result<(), Error> {
        let (context, router) = (&self.context, self.context.router.for_caller(Caller::trusted()));
        job.begin_writes(LoadResponse::default()).await?;
        // Each job stores its decision first, so at least one of two jobs sees the other. While a purge runs, all
        // other jobs fail after their decision.
        if !job.is_purge()
            && job.store.run_jobs(view).await?.iter().any(|(id, has_decision)| *has_decision && *id != job.id)
        {
            return Err(ApiError::new(ErrorKind::Conflict, "another job is publishing the runs").into());
        }
        let log = context.query.run_log(view).await?;
        if let Some((unpublished, last)) = log.unpublished.zip(log.last()) {
            let writer = BulkWriter::for_view(context, job, view);
            let rows = self
                .newest_rows(job, view, unpublished.first_end..=last, *writer.valid_stamps().await?.start())
                .await?;
            job.counted_step("fill the online store", rows.records_max(), "records");
            writer.write(&rows, None, 0..SLOT_COUNT).await?;
            writer.wait_for_backup().await?;
            context.intact_table(view).await?.mark_runs_published(unpublished).await?;
        }
        Ok(router.mark_view_ready(view).await?)
    }

    /// Sorts the rows of some runs, and gives them a stamp.
    async fn newest_rows(
        &self,
        job: &RunningJob,
        view: &Arc<FeatureGroup>,
        ends: RangeInclusive<i64>,
        stamp: WriteStamp,
    ) -> Result<SortedRows, Error> {
        let (query, last_us) = (&self.context.query, ends.end() * 1_000_000);
        let mut sorter = Sorter::new(query, self.context.reserve_memory(job, Sorter::memory_bytes(query)).await?);
        job.step("sort the newest rows");
        let mut batches = query.rows_of_runs(view, ends).await?;
        while let Some(batch) = batches.try_next().await? {
            let features = features_of(view, &batch)?;
            let mut encoder = RowEncoder::new(view, &features);
            let ends = features[batch.schema_ref().index_of(PERIOD_END)?].as_primitive::<TimestampMicrosecondType>();
            let times = features[view.schema.index_of(view.event_time)].as_primitive::<TimestampMicrosecondType>();
            for (row, end) in ends.iter().enumerate() {
                // Of the earlier runs, only a row of nulls can be the newest row of its key.
                if end.is_none_or(|end| end == last_us) {
                    let time = EventTime::from_micros(times.value(row))?;
                    sorter.push(&encoder.encode(row, time, stamp.0.cast_signed(), view.ttl_seconds())?).await?;
                }
            }
        }
        sorter.finish().await
    }
}
