//! The keys and the cut-offs of labels, as a join reads them.

use arrow::array::RecordBatch;
use granary_ingest::columns::arrow_type;
use granary_types::{EventTime, FeatureGroup};

use super::composite_keys::CompositeKey;
use super::key_conversion::to_identifiers;
use super::spine::column_index;
use super::{Error, cut_off};
use crate::repeats::record_hashes;

/// The hash of the record of `group` that each row names. `columns` has a name for each part of the group's key.
pub(crate) fn records(labels: &RecordBatch, group: &FeatureGroup, columns: &[&str]) -> Result<Vec<Option<u64>>, Error> {
    let identifiers = if group.key_parts.is_empty() {
        let keys = labels.column(column_index("the spine", labels.schema_ref(), columns[0])?);
        to_identifiers(columns[0], keys, &arrow_type(group.record_identifier_feature()))?
    } else {
        CompositeKey::new(group, columns).identifiers(labels)?
    };
    Ok(record_hashes(&identifiers))
}

pub(crate) fn cut_offs(labels: &RecordBatch, column: &str, now: EventTime) -> Result<Vec<Option<EventTime>>, Error> {
    cut_off::parse(column, labels.column(column_index("the spine", labels.schema_ref(), column)?), now)
}
