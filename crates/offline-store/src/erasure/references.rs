//! Finds the records whose rows refer to erased records of another group, as logged answers and rejected messages do.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use object_store::path::Path;

use crate::blocking::run_blocking;
use crate::layout::is_granary_file_path;
use crate::parquet_reader::{open_committed, read_columns};
use crate::{Error, OfflineTable};

/// Says for each row of a batch whether it refers to an erased record.
pub type RowTest = Arc<dyn Fn(&RecordBatch) -> Result<Vec<bool>, ArrowError> + Send + Sync>;

impl OfflineTable {
    /// The identifiers of the rows that pass a test of some `columns`. Searches all of Granary's files below the table,
    /// also the files that have left it, so an erasure that was interrupted finds what is left. Stops soon after `most` identifiers.
    ///
    /// # Errors
    /// [`Error::ObjectStore`], [`Error::Parquet`].
    pub fn records_with<'a>(
        &'a self,
        columns: &'a [&'a str],
        test: &'a RowTest,
        most: usize,
    ) -> BoxFuture<'a, Result<BTreeSet<String>, Error>> {
        Box::pin(async move {
            let paths = self.list_outside_log().await?.map_ok(|file| file.location);
            let (paths, mut records): (Vec<Path>, _) = (paths.try_collect().await?, BTreeSet::new());
            for path in paths.iter().filter(|path| is_granary_file_path(&self.group, path.as_ref())) {
                self.add_records_of_file(path, (columns, test), (&mut records, most)).await?;
            }
            Ok(records)
        })
    }

    async fn add_records_of_file(
        &self,
        path: &Path,
        (columns, test): (&[&str], &RowTest),
        (records, most): (&mut BTreeSet<String>, usize),
    ) -> Result<(), Error> {
        let (store, identifier) = (self.file_store()?, &self.group.record_identifier_feature().name);
        let Some((meta, footer)) = open_committed(&store, path).await? else { return Ok(()) };
        let mut batches = read_columns(&store, &meta, footer, |name| name == identifier || columns.contains(&name))?;
        while records.len() < most
            && let Some(rows) = batches.try_next().await?
        {
            let (test, identifier) = (Arc::clone(test), identifier.clone());
            records.extend(run_blocking(move || matching_records(&rows, &identifier, &test)).await?);
        }
        Ok(())
    }
}

fn matching_records(rows: &RecordBatch, identifier: &str, test: &RowTest) -> Result<Vec<String>, Error> {
    let identifiers = cast(rows.column(rows.schema_ref().index_of(identifier)?), &DataType::Utf8)?;
    let rows = identifiers.as_string::<i32>().iter().zip(test(rows)?);
    Ok(rows.filter_map(|(record, passes)| record.filter(|_| passes).map(str::to_owned)).collect())
}
