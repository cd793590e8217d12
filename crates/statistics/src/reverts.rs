//! The events that reverts have taken back. The marker of a revert names such an event by its record and its stamp.

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use futures::TryStreamExt;
use granary_offline_store::{DataFile, OfflineTable, REVERTED_STAMP, WRITE_STAMP};
use granary_types::FeatureGroup;

use crate::Error;
use crate::sample::{draw, record_hashes};

/// A hash of each event, in ascending order.
#[derive(Debug, Default)]
pub(crate) struct RevertedEvents(Vec<u64>);

impl RevertedEvents {
    /// Reads the markers in some files.
    pub(crate) async fn read(table: &OfflineTable, files: &[DataFile]) -> Result<Self, Error> {
        let (group, mut events) = (table.group(), Vec::new());
        let names = [REVERTED_STAMP, group.record_identifier_feature().name.as_str()];
        for file in files {
            let (mut batches, mut markers, mut first) =
                (table.read_features(file, &names[..1], None).await?, vec![], 0);
            while let Some(batch) = batches.try_next().await? {
                markers.extend(
                    stamps(&batch, REVERTED_STAMP).zip(first..).filter_map(|(stamp, row)| stamp.and(Some(row))),
                );
                first += batch.num_rows();
            }
            if markers.is_empty() {
                continue;
            }
            let mut batches = table.read_features(file, &names, Some(&markers)).await?;
            while let Some(batch) = batches.try_next().await? {
                events.extend(hashes(group, &batch, REVERTED_STAMP)?.into_iter().flatten());
            }
        }
        events.sort_unstable();
        Ok(Self(events))
    }

    /// The columns that [`Self::select`] needs.
    pub(crate) fn columns<'a>(&self, group: &'a FeatureGroup) -> Vec<&'a str> {
        let of_events = [WRITE_STAMP, group.record_identifier_feature().name.as_str()];
        of_events.into_iter().filter(|_| !self.0.is_empty()).chain([REVERTED_STAMP]).collect()
    }

    /// For each row, whether it is one of the events, or the marker of any revert.
    pub(crate) fn select(&self, group: &FeatureGroup, batch: &RecordBatch) -> Result<Vec<bool>, Error> {
        let mut selected: Vec<bool> = stamps(batch, REVERTED_STAMP).map(|stamp| stamp.is_some()).collect();
        if !self.0.is_empty() {
            for (is_selected, event) in selected.iter_mut().zip(hashes(group, batch, WRITE_STAMP)?) {
                *is_selected |= event.is_some_and(|event| self.0.binary_search(&event).is_ok());
            }
        }
        Ok(selected)
    }
}

fn stamps<'a>(batch: &'a RecordBatch, column: &str) -> impl Iterator<Item = Option<i64>> + use<'a> {
    batch.column_by_name(column).expect("it was requested").as_primitive::<Int64Type>().iter()
}

/// For each row, a hash of its record and the stamp in a column.
fn hashes(group: &FeatureGroup, batch: &RecordBatch, column: &str) -> Result<Vec<Option<u64>>, Error> {
    let identifier = group.record_identifier_feature();
    let records = record_hashes(identifier.kind, batch.column_by_name(&identifier.name).expect("it was requested"))?;
    let rows = records.into_iter().zip(stamps(batch, column));
    Ok(rows.map(|(record, stamp)| Some(draw(record, stamp?.cast_unsigned()))).collect())
}
