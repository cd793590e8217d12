//! Leaves out the rows of a load that are not new: those that the last loaded version of their path had, and those that are
//! older than a purge of their record. So a load undoes no correction, revert or purge.

use arrow::array::BooleanArray;
use granary_ingest::columns::scalar_at;
use granary_offline_store::{LoadRows, OfflineTable, RowHashWriter, RowHashes};
use granary_proto::v1::LoadResponse;
use granary_query::MemoryReservation;
use granary_types::{ApiError, ErrorKind, EventTime, FeatureGroup};

use super::Call;
use super::row_hashes::{only, row_hashes};
use crate::purged_records::PurgeTimes;
use crate::{Context, Error};

/// The filter of one call.
pub(super) struct NewRows<'a> {
    group: &'a FeatureGroup,
    table: &'a OfflineTable,
    purges: PurgeTimes,
    /// `None` if the call makes no new entry in the load history.
    writer: Option<RowHashWriter>,
    /// Whether the present rows are from a path.
    has_path: bool,
    /// In a group without event times: when the present file is known to have had its rows.
    known_since: Option<EventTime>,
    earlier: EarlierRows,
    memory: MemoryReservation,
}

/// The sorted hashes of the rows of a file's last version. The lowest bit is set until a row of the new version has matched,
/// so a row that the file now has once more is new.
#[derive(Debug, Default)]
struct EarlierRows(Vec<u128>);

impl EarlierRows {
    fn new(mut hashes: Vec<u128>) -> Self {
        hashes.iter_mut().for_each(|hash| *hash |= 1);
        hashes.sort_unstable();
        Self(hashes)
    }

    /// Returns whether there was such a row left.
    fn take(&mut self, hash: u128) -> bool {
        let index = self.0.partition_point(|other| *other < hash | 1);
        self.0.get_mut(index).filter(|other| **other == hash | 1).map(|other| *other &= !1).is_some()
    }
}

impl<'a> NewRows<'a> {
    /// Must be called after the load has begun, so that a purge either is known here or keeps the load from its commit.
    pub(super) async fn new(context: &Context, call: &'a Call) -> Result<Self, Error> {
        Ok(Self {
            group: &call.checker.group,
            table: &call.table,
            purges: context.purge_times(&call.checker.group).await?,
            writer: call.plan.earlier.is_none().then(|| call.table.row_hash_writer()),
            has_path: false,
            known_since: None,
            earlier: EarlierRows::default(),
            memory: context.query.reserve_memory("rows of a file's last version"),
        })
    }

    /// `last_version` has the rows that are not new.
    pub(super) async fn begin_file(
        &mut self,
        path: &str,
        last_version: Option<RowHashes>,
        known_since: Option<EventTime>,
    ) -> Result<(), Error> {
        (self.has_path, self.known_since) = (!path.is_empty(), known_since);
        let Some(last_version) = last_version else { return Ok(()) };
        self.memory.try_resize(last_version.bytes()).map_err(|_| {
            let advice = "raise query.memory_limit, or load all its rows with `again`";
            let message = format!("has changed, and there is too little free memory to find its new rows: {advice}");
            ApiError::new(ErrorKind::LimitExceeded, format!("{message}: bytes={}", last_version.bytes()))
        })?;
        let lost = || {
            let message =
                "has changed, and the group has lost the hashes of its earlier rows: load all its rows with `again`";
            ApiError::new(ErrorKind::InUse, message)
        };
        self.earlier = EarlierRows::new(self.table.read_row_hashes(last_version).await?.ok_or_else(lost)?);
        Ok(())
    }

    /// Returns what the next version of the file is compared with.
    pub(super) fn end_file(&mut self) -> Option<RowHashes> {
        self.earlier = EarlierRows::default();
        self.memory.free();
        self.writer.as_mut().filter(|_| self.has_path).map(RowHashWriter::end_file)
    }

    /// Returns the new rows, and counts the others.
    pub(super) async fn filter(&mut self, rows: LoadRows, counts: &mut LoadResponse) -> Result<LoadRows, Error> {
        let hashes = if self.has_path { row_hashes(self.group, &rows) } else { Vec::new() };
        if let Some(writer) = &mut self.writer {
            writer.add(&hashes).await?;
        }
        if self.earlier.0.is_empty() && self.purges.is_empty() {
            return Ok(rows);
        }
        let identifiers = &rows.features[self.group.schema.index_of(self.group.record_identifier)];
        let is_new = rows.event_times.iter().enumerate().map(|(row, time)| {
            let is_unchanged = hashes.get(row).is_some_and(|hash| self.earlier.take(*hash));
            let is_purged = !is_unchanged
                && scalar_at(identifiers, row)
                    .is_some_and(|record| self.purges.has_purge_after(record, self.known_since.unwrap_or(*time)));
            counts.unchanged_rows += u64::from(is_unchanged);
            counts.purged_rows += u64::from(is_purged);
            !is_unchanged && !is_purged
        });
        Ok(only(&rows, &BooleanArray::from(is_new.collect::<Vec<_>>()))?)
    }

    /// Stores the hashes if the rows are about to be committed.
    pub(super) async fn finish(self, is_valid: bool) -> Result<(), Error> {
        match self.writer {
            Some(writer) if is_valid => writer.finish().await?,
            Some(writer) => writer.abort().await,
            None => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_earlier_row_matches_once() {
        let mut earlier = EarlierRows::new(vec![8, 4, 8, 6]);
        assert_eq!(
            [8, 2, 8, 8, 6, 10, 4, 6].map(|hash| earlier.take(hash)),
            [true, false, true, false, true, false, true, false]
        );
    }
}
