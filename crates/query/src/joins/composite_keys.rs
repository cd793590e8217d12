//! Adds a column with the record identifiers of each composite key to the spine. The rest of the join then sees a simple key.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use granary_ingest::columns::{arrow_type, record_keys};
use granary_types::FeatureGroup;

use super::Error;
use super::key_conversion::to_identifiers;
use super::spine::column_index;

/// For each part of a composite key, the name of its column in the spine and the type of its feature.
#[derive(Debug, Clone)]
pub(super) struct CompositeKey(pub(super) Vec<(String, DataType)>);

impl CompositeKey {
    /// `columns` has a name for each part of the group's key.
    pub(super) fn new(group: &FeatureGroup, columns: &[&str]) -> Self {
        Self(
            columns
                .iter()
                .zip(group.key_features())
                .map(|(name, part)| ((*name).to_owned(), arrow_type(part)))
                .collect(),
        )
    }

    pub(super) fn columns(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    /// The name of the added column. Groups share the column if the types of their parts are the same too.
    pub(super) fn added_column(&self) -> String {
        format!("granary_key{:?}", self.0)
    }

    pub(super) fn identifiers(&self, rows: &RecordBatch) -> Result<ArrayRef, Error> {
        let part = |(name, kind): &(String, DataType)| {
            to_identifiers(name, rows.column(column_index("the spine", rows.schema_ref(), name)?), kind)
        };
        Ok(Arc::new(record_keys(&self.0.iter().map(part).collect::<Result<Vec<_>, _>>()?)))
    }
}

/// The composite keys of a join, by the names of their added columns.
#[derive(Debug, Clone)]
pub(super) struct AddedKeys(BTreeMap<String, CompositeKey>);

impl AddedKeys {
    pub(super) fn new<'a>(keys: impl Iterator<Item = &'a CompositeKey>) -> Self {
        Self(keys.map(|key| (key.added_column(), key.clone())).collect())
    }

    /// The columns of the spine, followed by the added ones.
    pub(super) fn schema(&self, spine: &SchemaRef) -> SchemaRef {
        let added = self.0.keys().map(|name| Arc::new(Field::new(name, DataType::Utf8, true)));
        let fields: Vec<_> = spine.fields().iter().cloned().chain(added).collect();
        Arc::new(Schema::new_with_metadata(fields, spine.metadata().clone()))
    }

    /// # Errors
    /// `MissingColumn`, `AmbiguousColumn`, `KeyType`, `KeyValue`.
    pub(super) fn add_to(&self, rows: RecordBatch) -> Result<RecordBatch, Error> {
        if self.0.is_empty() {
            return Ok(rows);
        }
        let added = self.0.values().map(|key| key.identifiers(&rows));
        let columns = rows.columns().iter().cloned().map(Ok).chain(added).collect::<Result<_, _>>()?;
        Ok(RecordBatch::try_new(self.schema(rows.schema_ref()), columns)?)
    }
}
