//! Hive's partition directories, such as `country=DE/`, whose values belong to all rows of the files below them.

use std::sync::Arc;

use arrow::array::{RecordBatch, RecordBatchOptions, StringArray};
use arrow::datatypes::{DataType, Field, Schema};
use granary_types::{Error, FeatureGroup};
use percent_encoding::percent_decode_str;

/// The value in the name of a directory that stands for null.
const NULL: &str = "__HIVE_DEFAULT_PARTITION__";
/// Directories with these names only repeat the event time, so a group need not have such features.
pub const TIME_DIRECTORIES: [&str; 6] = ["year", "month", "day", "hour", "date", "dt"];

/// The columns that the path of a file gives to its rows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartitionValues(Vec<(String, Option<String>)>);

impl PartitionValues {
    /// The values of all partition directories in the absolute path or the URL of a file.
    ///
    /// # Errors
    /// `Invalid` if a value is not UTF-8, or if a column has two values.
    pub fn all(path: &str) -> Result<Self, Error> {
        Self::collect(path, |_| true)
    }

    /// The values for the features of a group, in the order of the features. `directory` is the beginning of `path`
    /// that the user has named, or empty if the user has named the file.
    ///
    /// # Errors
    /// Those of [`Self::all`]. `Invalid` for a column that differs from a feature in case, and for a column below
    /// `directory` that is no feature.
    pub fn of_features(path: &str, directory: &str, group: &FeatureGroup) -> Result<Self, Error> {
        let is_feature = |column: &str| group.schema.by_name(column).is_some();
        for column in partition_columns(path).filter(|column| !is_feature(column)) {
            if let Some(feature) = group.schema.features().iter().find(|it| it.name.eq_ignore_ascii_case(&column)) {
                return Err(Error::invalid(format!("the path has {column:?}, but the feature is {:?}", feature.name)));
            }
        }
        let below = path.strip_prefix(directory).filter(|_| !directory.is_empty()).unwrap_or_default();
        let is_unknown = |column: &String| !is_feature(column) && !TIME_DIRECTORIES.contains(&column.as_str());
        if let Some(column) = partition_columns(below).find(is_unknown) {
            return Err(Error::invalid(format!(
                "feature group {:?} has no feature for the partition column {column:?}: add the feature, or name the \
                 directories {column}=… themselves to leave the column out",
                group.name
            )));
        }
        let mut values = Self::collect(path, is_feature)?;
        values.0.sort_by_key(|(column, _)| group.schema.by_name(column).map(|feature| feature.ordinal));
        Ok(values)
    }

    fn collect(path: &str, is_wanted: impl Fn(&str) -> bool) -> Result<Self, Error> {
        let mut values: Vec<(String, Option<String>)> = Vec::new();
        for (column, escaped) in directories(path).filter(|(column, _)| is_wanted(column)) {
            let value = percent_decode_str(escaped).decode_utf8();
            let value = value.map_err(|_| Error::invalid(format!("the path's value of {column:?} is not UTF-8")))?;
            let value = (value != NULL).then(|| value.into_owned());
            match values.iter().find(|(known, _)| *known == column) {
                None => values.push((column, value)),
                Some((_, first)) if *first == value => {}
                Some(_) => return Err(Error::invalid(format!("the path has two values for {column:?}"))),
            }
        }
        Ok(Self(values))
    }

    /// The names of the columns, and their values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        self.0.iter().map(|(column, value)| (column.as_str(), value.as_deref()))
    }

    /// Appends a column of texts for each value. A column that the file has itself wins over the path.
    pub fn add_to(&self, batch: &RecordBatch) -> RecordBatch {
        let (mut fields, mut columns) = (batch.schema_ref().fields().to_vec(), batch.columns().to_vec());
        for (column, value) in self.iter().filter(|(column, _)| batch.column_by_name(column).is_none()) {
            fields.push(Arc::new(Field::new(column, DataType::Utf8, true)));
            columns.push(Arc::new(std::iter::repeat_n(value, batch.num_rows()).collect::<StringArray>()));
        }
        let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
        RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &options)
            .expect("each new column has a value for each row")
    }
}

/// The columns that the directories in the path of a file name.
pub fn partition_columns(path: &str) -> impl Iterator<Item = String> {
    directories(path).map(|(column, _)| column)
}

/// The column and the escaped value of each partition directory.
fn directories(path: &str) -> impl Iterator<Item = (String, &str)> {
    let parents = path.rsplit_once('/').map_or("", |(parents, _)| parents);
    let pairs = parents.split('/').filter_map(|name| name.split_once('=')).filter(|(column, _)| !column.is_empty());
    pairs.map(|(column, value)| (percent_decode_str(column).decode_utf8_lossy().into_owned(), value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_unescaped_as_hive_does() {
        let path = "s3://b/a=x%2Fy%3Dz%3A %25+é/b=/c=__HIVE_DEFAULT_PARTITION__/plain/d=100%/b=/e=5.parquet";
        let values = PartitionValues::all(path).expect("values");
        let expected = [("a", Some("x/y=z: %+é")), ("b", Some("")), ("c", None), ("d", Some("100%"))];
        assert_eq!(values.iter().collect::<Vec<_>>(), expected);
        for path in ["/a=1/a=2/x.csv", "/a=%FF/x.csv"] {
            PartitionValues::all(path).expect_err(path);
        }
    }
}
