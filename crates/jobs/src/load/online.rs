//! The part of a load that goes to the online store: collects the rows, and writes the newest after the commit.

use std::time::Duration;

use arrow::array::Int64Array;
use granary_offline_store::{LoadRows, LoadStage, PastLoad};
use granary_placement::SLOT_COUNT;
use granary_query::MemoryReservation;
use granary_types::{ApiError, ErrorKind, EventTime};

use super::check::RowChecker;
use crate::bulk::{BulkWriter, RowEncoder, SortedRows, Sorter};
use crate::job::RunningJob;
use crate::{Context, Error};

/// How often a load stores its progress, which takes a commit.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);
/// If the backup takes longer, the progress is not stored this time.
const PROGRESS_BACKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Collects the rows that a client sends.
pub(super) struct OnlineRows {
    checker: RowChecker,
    sorter: Sorter,
    /// Of all identifiers and event times, in their order.
    checksum: crc32fast::Hasher,
}

impl OnlineRows {
    pub(super) fn new(context: &Context, checker: &RowChecker, memory: MemoryReservation) -> Self {
        Self {
            checker: checker.clone(),
            sorter: Sorter::new(&context.query, memory),
            checksum: crc32fast::Hasher::new(),
        }
    }

    pub(super) async fn add(&mut self, rows: &LoadRows, stamps: &Int64Array) -> Result<(), Error> {
        let group = &self.checker.group;
        let mut encoder = RowEncoder::new(group, &rows.features).only(|feature| self.checker.holds(feature));
        for (index, (time, stamp)) in rows.event_times.iter().zip(stamps.values()).enumerate() {
            let row = encoder.encode(index, *time, *stamp, group.ttl_seconds())?;
            self.checksum.update(&row.record);
            self.checksum.update(&time.nanos().to_le_bytes());
            self.sorter.push(&row).await?;
        }
        Ok(())
    }

    /// Returns the rows, and their [`PastLoad::fingerprint`].
    pub(super) fn finish(self) -> (Sorter, u32) {
        (self.sorter, self.checksum.finalize())
    }
}

impl Context {
    /// Writes the stages that a committed load lacks, and returns the number of its records. `later` has the versions of
    /// writes since the load. The progress is also stored after a failure.
    pub(super) async fn fill_online_store(
        &self,
        job: &RunningJob,
        writer: &BulkWriter<'_>,
        load: &PastLoad,
        (rows, later): (&SortedRows, Option<&SortedRows>),
    ) -> Result<u64, Error> {
        let (mut done, mut stages, mut stored_at) = (load.progress(), Vec::new(), self.runtime.instant());
        job.counted_step("fill the online store", rows.records_max(), "records");
        job.advance(done.records as usize);
        while done.end_slot < SLOT_COUNT {
            let end_slot = SLOT_COUNT.min(done.end_slot + writer.stage_slots(rows));
            let written = writer.write(rows, later, done.end_slot..end_slot).await;
            if let Ok(records) = written {
                done = LoadStage {
                    end_slot,
                    records: done.records + records,
                    stamp: writer.last_stamp().0.cast_signed(),
                    ..done
                };
                stages.push(done);
            }
            if written.is_err() || self.runtime.instant() >= stored_at + PROGRESS_INTERVAL {
                self.try_store_progress(job, writer, load, &stages).await;
                stored_at = self.runtime.instant();
            }
            written?;
        }
        if let Err(error) = writer.wait_for_backup().await {
            // A cancellation comes too late if the backup has all pieces.
            writer.check_backed_up(PROGRESS_BACKUP_TIMEOUT).await.map_err(|_| error)?;
        }
        self.store_progress(job, load, &stages).await?;
        Ok(done.records)
    }

    async fn try_store_progress(
        &self,
        job: &RunningJob,
        writer: &BulkWriter<'_>,
        load: &PastLoad,
        stages: &[LoadStage],
    ) {
        if stages.is_empty() {
            return;
        }
        let stored = match writer.check_backed_up(PROGRESS_BACKUP_TIMEOUT).await {
            Ok(()) => self.store_progress(job, load, stages).await.map_err(ApiError::from),
            Err(error) => Err(error),
        };
        if let Err(error) = stored {
            tracing::warn!(job = job.id, %error, "cannot store the progress of the load");
        }
    }

    async fn store_progress(&self, job: &RunningJob, load: &PastLoad, stages: &[LoadStage]) -> Result<(), Error> {
        let Some(last) = stages.last() else { return Ok(()) };
        Ok(self.intact_table(&job.groups[0]).await?.advance_load(&load.id, stages, last.end_slot == SLOT_COUNT).await?)
    }
}

/// Says in what state an error has left a committed load, and what can be done.
pub(super) fn incomplete(load: &PastLoad, error: Error) -> Error {
    let [from, until] = [load.write_times_us.start, load.write_times_us.end]
        .map(|us| EventTime::from_micros(us).unwrap_or(EventTime::MAX));
    let revert = format!("revert what was written between {from} and {until}");
    let advice = match error {
        Error::Forgotten(_) => format!("{revert}, and then load only the newer rows"),
        _ => format!("repeat it, or {revert}"),
    };
    let error = ApiError::from(error);
    // The feature group was deleted, so nothing can be done.
    if error.kind == ErrorKind::NotFound {
        return error.into();
    }
    let message = format!("{}; the load is in the history, but not completely online: {advice}", error.message);
    ApiError { message, ..error }.into()
}
