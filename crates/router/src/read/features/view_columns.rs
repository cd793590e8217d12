//! Computes the columns of a view from the cells of its entities, without a row in between.

use std::sync::Arc;

use bytes::Bytes;
use granary_row::columns::Column;

use super::{EntityStatus, FeatureColumns, ResolvedSelection};
use crate::read::KeyResult;
use crate::read::views::ViewReader;

/// `cells` has the record identifier and the result of each of `count` entities. An entity that has failed gets no
/// defaults, as in a stored group.
pub(super) fn compute(
    ResolvedSelection { projection, ordinals, outputs, .. }: &ResolvedSelection,
    mut reader: ViewReader<'_>,
    count: usize,
    cells: impl Iterator<Item = (Bytes, KeyResult)>,
) -> FeatureColumns {
    let features = ordinals.iter().filter_map(|ordinal| projection.group.schema.by_ordinal(*ordinal));
    let mut columns: Vec<_> = features.map(|feature| Column::new(feature, count)).collect();
    let (mut statuses, mut event_times) = (Vec::with_capacity(count), Vec::with_capacity(count));
    let mut failures = Vec::new();
    for (entity, (identifier, cell)) in cells.enumerate() {
        let (status, cut_off) = match cell.and_then(|cell| reader.read(&identifier, &cell)) {
            Ok(Some(cut_off)) => (EntityStatus::Found, Some(cut_off)),
            Ok(None) => (EntityStatus::NotFound, None),
            Err(error) => {
                failures.push((entity, error));
                (EntityStatus::Failed, None)
            }
        };
        for (index, column) in columns.iter_mut().enumerate() {
            let default = || outputs.get(index)?.default.as_ref().filter(|_| status != EntityStatus::Failed);
            column.push_optional(cut_off.and(reader.value(column.feature)).or_else(default));
        }
        statuses.push(status);
        event_times.push(cut_off);
    }
    let (group, outputs) = (Arc::clone(&projection.group), Arc::clone(outputs));
    FeatureColumns { group, statuses, event_times, patched: Vec::new(), columns, outputs, failures }
}
