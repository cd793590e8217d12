//! Checks before the commit of a merge that its rows undo no write which went to the online store alone.
//!
//! The rows have their other values from the history, which lacks such writes. A merge that keeps protected features must
//! also copy them from the very event that the online store serves, or else it would change them there.

use std::collections::HashSet;
use std::mem::take;
use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use futures::TryStreamExt;
use granary_auth::Caller;
use granary_ingest::columns::identifier_at;
use granary_offline_store::NO_ROW_STOOD;
use granary_proto::internal::LoadedRow;
use granary_query::MemoryReservation;
use granary_types::{ApiError, ErrorKind, EventTime, FeatureGroup, NumberText, Version, WriteStamp};

use crate::bulk::Sorter;
use crate::retry::with_retries;
use crate::{Context, Error};

/// The records of one read of the online store.
pub(super) const READ_RECORDS: usize = 1_000;
/// The memory for a record in addition to its identifier.
const RECORD_BYTES: usize = 96;

/// All functions return `Conflict` for a record whose online value would be undone.
pub(super) struct MergeCheck<'a> {
    context: &'a Context,
    group: &'a Arc<FeatureGroup>,
    keeps_protected_features: bool,
    /// The rows whose records are still to be read: the identifier, the version, and the stamp of the source row.
    unread: Vec<(String, (Version, WriteStamp))>,
    /// The records whose online version or hard delete their new row has not copied, each with the stamp of that write.
    unknown: HashSet<(String, WriteStamp)>,
    memory: MemoryReservation,
}

impl<'a> MergeCheck<'a> {
    pub(super) fn new(context: &'a Context, group: &'a Arc<FeatureGroup>, keeps_protected_features: bool) -> Self {
        Self {
            context,
            group,
            keeps_protected_features,
            unread: Vec::new(),
            unknown: HashSet::new(),
            memory: context.query.reserve_memory("load"),
        }
    }

    pub(super) async fn add(&mut self, row: &LoadedRow, event_time: EventTime, source_stamp: i64) -> Result<(), Error> {
        let stamps = (Version { event_time, stamp: WriteStamp(row.stamp) }, WriteStamp(source_stamp.cast_unsigned()));
        self.unread.push((String::from_utf8_lossy(&row.record).into_owned(), stamps));
        if self.unread.len() >= READ_RECORDS { Box::pin(self.read_online()).await } else { Ok(()) }
    }

    pub(super) async fn finish(mut self) -> Result<(), Error> {
        if !self.unread.is_empty() {
            self.read_online().await?;
        }
        self.find_in_history().await
    }

    async fn read_online(&mut self) -> Result<(), Error> {
        // A loader need not be allowed to read.
        let (reader, mut bytes) = (self.context.router.for_caller(Caller::trusted()), 0);
        let (identifiers, rows): (Vec<_>, Vec<_>) = take(&mut self.unread).into_iter().unzip();
        let states = with_retries(&self.context.runtime, || reader.online_states(self.group, &identifiers)).await?;
        for ((identifier, (row, source)), state) in identifiers.into_iter().zip(rows).zip(states) {
            if state.version.is_some_and(|online| online.stamp == source || online > row) {
                continue;
            }
            if self.keeps_protected_features && state.is_served && state.version.is_some_and(|it| it.stamp < row.stamp)
            {
                let message = format!(
                    "nothing was loaded, because the history differs from the online record, so the merge could change \
                     features that its caller may not read or write: ask an owner of the group to put the record again: \
                     record={identifier:?}"
                );
                return Err(ApiError::new(ErrorKind::Conflict, message).into());
            }
            let has_copied = source.0.cast_signed() != NO_ROW_STOOD;
            let deletes = state.hard_deletes().filter(|delete| has_copied && delete.stamp > source);
            for online in state.version.into_iter().chain(deletes).filter(|it| *it < row && it.stamp < row.stamp) {
                bytes += identifier.len() + RECORD_BYTES;
                self.unknown.insert((identifier.clone(), online.stamp));
            }
        }
        if self.memory.try_grow(bytes).is_err() || self.memory.size() > Sorter::memory_bytes(&self.context.query) {
            self.find_in_history().await?;
        }
        Ok(())
    }

    /// Empties `unknown`, with one scan of the history.
    async fn find_in_history(&mut self) -> Result<(), Error> {
        let stamps = || self.unknown.iter().map(|(_, stamp)| *stamp);
        let Some((first, last)) = stamps().min().zip(stamps().max()) else { return Ok(()) };
        let mut batches = self.context.query.history(self.group).await?.stamps_within(first..=last).await?;
        while let Some(batch) = batches.try_next().await? {
            for (row, stamp) in batch.column(1).as_primitive::<Int64Type>().iter().enumerate() {
                if let Some((identifier, stamp)) =
                    identifier_at(batch.column(0), row, &mut NumberText::default()).zip(stamp)
                {
                    self.unknown.remove(&(identifier.to_owned(), WriteStamp(stamp.cast_unsigned())));
                }
            }
        }
        self.memory.free();
        let Some((record, _)) = self.unknown.iter().min() else { return Ok(()) };
        let message = format!(
            "nothing was loaded, because the merge would undo writes that only the online store has: merge without `online` \
             and update such records, or put them into both stores first: found={} first={record:?}",
            self.unknown.len()
        );
        Err(ApiError::new(ErrorKind::Conflict, message).into())
    }
}
