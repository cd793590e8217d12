//! Leaves out the rows of a load that are not new: those that the last loaded version of their path had, and those that are
//! older than a purge of their record. So a load undoes no correction, revert or purge.

use arrow::array::{Array, AsArray, BooleanArray};
use arrow::compute::filter;
use arrow::datatypes::{DataType, Float32Type, Float64Type, Int64Type, TimestampMicrosecondType};
use granary_ingest::columns::scalar_at;
use granary_offline_store::{LoadRows, OfflineTable, RowHashWriter, RowHashes};
use granary_proto::v1::LoadResponse;
use granary_query::MemoryReservation;
use granary_types::{ApiError, ErrorKind, FeatureGroup};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::Call;
use crate::purged_records::PurgeTimes;
use crate::{Context, Error};

/// The seed of an event time's hash. The values of features have their ordinals as seeds.
const EVENT_TIME_SEED: u64 = u64::MAX;

/// The filter of one call.
pub(super) struct NewRows<'a> {
    group: &'a FeatureGroup,
    table: &'a OfflineTable,
    purges: PurgeTimes,
    /// `None` if the call makes no new entry in the load history.
    writer: Option<RowHashWriter>,
    /// Whether the present rows are from a path.
    has_path: bool,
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
            earlier: EarlierRows::default(),
            memory: context.query.reserve_memory("rows of a file's last version"),
        })
    }

    /// `last_version` has the rows that are not new.
    pub(super) async fn begin_file(&mut self, path: &str, last_version: Option<RowHashes>) -> Result<(), Error> {
        self.has_path = !path.is_empty();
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
                && scalar_at(identifiers, row).is_some_and(|record| self.purges.has_purge_after(record, *time));
            counts.unchanged_rows += u64::from(is_unchanged);
            counts.purged_rows += u64::from(is_purged);
            !is_unchanged && !is_purged
        });
        let is_new = BooleanArray::from(is_new.collect::<Vec<_>>());
        Ok(LoadRows {
            features: rows.features.iter().map(|column| filter(column, &is_new)).collect::<Result<_, _>>()?,
            event_times: is_new.values().set_indices().map(|row| rows.event_times[row]).collect(),
        })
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

/// The hashes are stored, so they must stay the same. A null adds nothing, so a new feature changes no row.
fn row_hashes(group: &FeatureGroup, rows: &LoadRows) -> Vec<u128> {
    let times = rows.event_times.iter().map(|time| (!group.uses_write_time).then(|| time.nanos().to_le_bytes()));
    let mut hashes = hash_each(times, EVENT_TIME_SEED);
    let columns = group.schema.features().iter().zip(&rows.features);
    for (feature, column) in columns.filter(|(feature, _)| feature.ordinal != group.event_time) {
        for (hash, value) in hashes.iter_mut().zip(value_hashes(column, feature.ordinal.0.into())) {
            *hash = hash.wrapping_add(value);
        }
    }
    hashes
}

fn value_hashes(column: &dyn Array, seed: u64) -> Vec<u128> {
    match column.data_type() {
        DataType::Utf8 => hash_each(column.as_string::<i32>(), seed),
        DataType::Binary => hash_each(column.as_binary::<i32>(), seed),
        DataType::Boolean => hash_each(column.as_boolean().iter().map(|it| Some([u8::from(it?)])), seed),
        DataType::Int64 => hash_each(column.as_primitive::<Int64Type>().iter().map(|it| Some(it?.to_le_bytes())), seed),
        DataType::Float32 => {
            hash_each(column.as_primitive::<Float32Type>().iter().map(|it| Some(it?.to_le_bytes())), seed)
        }
        DataType::Float64 => {
            hash_each(column.as_primitive::<Float64Type>().iter().map(|it| Some(it?.to_le_bytes())), seed)
        }
        DataType::Timestamp(..) => {
            hash_each(column.as_primitive::<TimestampMicrosecondType>().iter().map(|it| Some(it?.to_le_bytes())), seed)
        }
        _ => {
            let bytes = |elements: &dyn Array| -> Vec<u8> {
                value_hashes(elements, seed).into_iter().flat_map(u128::to_le_bytes).collect()
            };
            hash_each(column.as_list::<i32>().iter().map(|it| Some(bytes(&it?))), seed)
        }
    }
}

fn hash_each(values: impl IntoIterator<Item = Option<impl AsRef<[u8]>>>, seed: u64) -> Vec<u128> {
    values.into_iter().map(|value| value.map_or(0, |bytes| xxh3_128_with_seed(bytes.as_ref(), seed))).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use arrow::array::{ListArray, StringArray};

    use super::*;

    #[test]
    fn each_earlier_row_matches_once() {
        let mut earlier = EarlierRows::new(vec![8, 4, 8, 6]);
        assert_eq!(
            [8, 2, 8, 8, 6, 10, 4, 6].map(|hash| earlier.take(hash)),
            [true, false, true, false, true, false, true, false]
        );
    }

    #[test]
    fn order_and_emptiness_change_a_hash() {
        let lists = [Some(vec![1, 2]), Some(vec![2, 1]), Some(vec![]), None];
        let lists = lists.map(|list| list.map(|list| list.into_iter().map(Some)));
        let hashes = value_hashes(&ListArray::from_iter_primitive::<Int64Type, _, _>(lists), 0);
        assert_eq!(HashSet::<u128>::from_iter(hashes).len(), 4);
        // XXH3's own value for no bytes.
        let empty = 0x99aa_06d3_0147_98d8_6001_c324_468d_497f;
        assert_eq!(value_hashes(&StringArray::from(vec![Some(""), None]), 0), [empty, 0]);
    }
}
