//! Finds the records whose rows refer to erased records of another group, as the rows of a serving log do.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use object_store::path::Path;

use crate::blocking::run_blocking;
use crate::layout::is_granary_file_path;
use crate::parquet_reader::{open_committed, read_columns};
use crate::{Error, OfflineTable};

/// The texts that are searched for, by the name of a String column.
type Wanted = Arc<HashMap<String, HashSet<String>>>;

impl OfflineTable {
    /// The identifiers of the rows that have one of the `wanted` texts in its column. Searches all of Granary's files below the table,
    /// also the files that have left it, so an erasure that was interrupted finds what is left. Stops soon after `most` identifiers.
    ///
    /// # Errors
    /// [`Error::ObjectStore`], [`Error::Parquet`].
    pub fn records_with(&self, wanted: Wanted, most: usize) -> BoxFuture<'_, Result<BTreeSet<String>, Error>> {
        Box::pin(async move {
            let paths = self.list_outside_log().await?.map_ok(|file| file.location);
            let (paths, mut records): (Vec<Path>, _) = (paths.try_collect().await?, BTreeSet::new());
            for path in paths.iter().filter(|path| is_granary_file_path(&self.group, path.as_ref())) {
                self.add_records_of_file(path, &wanted, (&mut records, most)).await?;
            }
            Ok(records)
        })
    }

    async fn add_records_of_file(
        &self,
        path: &Path,
        wanted: &Wanted,
        (records, most): (&mut BTreeSet<String>, usize),
    ) -> Result<(), Error> {
        let (store, identifier) = (self.file_store()?, &self.group.record_identifier_feature().name);
        let Some((meta, footer)) = open_committed(&store, path).await? else { return Ok(()) };
        let mut batches = read_columns(&store, &meta, footer, |name| name == identifier || wanted.contains_key(name))?;
        while records.len() < most
            && let Some(rows) = batches.try_next().await?
        {
            let (wanted, identifier) = (Arc::clone(wanted), identifier.clone());
            records.extend(run_blocking(move || matching_records(&rows, &identifier, &wanted)).await?);
        }
        Ok(())
    }
}

fn matching_records(rows: &RecordBatch, identifier: &str, wanted: &Wanted) -> Result<Vec<String>, Error> {
    let texts = |name: &str| cast(rows.column(rows.schema_ref().index_of(name)?), &DataType::Utf8);
    let (identifiers, mut records) = (texts(identifier)?, Vec::new());
    for (column, wanted) in wanted.iter() {
        for (text, record) in texts(column)?.as_string::<i32>().iter().zip(identifiers.as_string::<i32>()) {
            records.extend(record.filter(|_| text.is_some_and(|text| wanted.contains(text))).map(str::to_owned));
        }
    }
    Ok(records)
}
