//! Which features the rows of a batch set. A patch has copies of the other features, which are no values.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{Array, AsArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use granary_offline_store::Named;
use granary_types::{FeatureGroup, FeatureOrdinal};

use crate::Error;

/// The features that each row names, if it is a patch or an update. Empty if there is no such row.
#[derive(Debug, Default)]
pub(crate) struct Patches(Vec<Option<Arc<Named>>>);

impl Patches {
    /// Reads the column [`granary_offline_store::FEATURES`], if the rows have it.
    pub(crate) fn read(group: &FeatureGroup, column: Option<&dyn Array>) -> Result<Self, Error> {
        let Some(column) = column.filter(|it| it.logical_null_count() < it.len()) else { return Ok(Self::default()) };
        let (texts, mut parsed) = (cast(column, &DataType::Utf8)?, HashMap::new());
        let mut parse = |text| Arc::clone(parsed.entry(text).or_insert_with(|| Arc::new(Named::parse(group, text))));
        Ok(Self(texts.as_string::<i32>().iter().map(|text| text.map(&mut parse)).collect()))
    }

    pub(crate) fn sets(&self, row: usize, feature: FeatureOrdinal) -> bool {
        self.0.get(row).and_then(Option::as_ref).is_none_or(|named| named.sets(feature))
    }
}
