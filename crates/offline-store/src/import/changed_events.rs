//! Notices rows whose event time or `is_deleted` another Delta writer has changed, but not the columns that Granary derives from them.
//!
//! Joins go by `granary_event_time` and `granary_operation`. After `UPDATE … SET is_deleted = true` they would still serve the row, and SQL
//! would show it as deleted. So a file with such a row gets no tags, is not rewritten, and makes the readers of its table fail.

use std::collections::{HashMap, HashSet};

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::TimestampMicrosecondType;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use granary_ingest::columns::scalar_at;
use granary_types::{EventTime, FeatureGroup, Scalar};
use object_store::path::Path;

use crate::file_tags::FileTags;
use crate::markers::Markers;
use crate::parquet_reader::{open_committed, read_columns};
use crate::table_file::complete;
use crate::{EVENT_TIME, Error, FEATURES, IS_DELETED, OPERATION, OfflineTable, Operation, REVERTED_STAMP};

impl OfflineTable {
    /// Checks the files that other Delta writers have committed, and that no scan has accepted yet. A handle and its clones read a
    /// file that passes only once.
    ///
    /// # Errors
    /// [`Error::EventsChanged`], [`Error::ObjectStore`], [`Error::Parquet`], [`Error::Table`].
    pub fn check_other_writers(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { self.read_untagged_files().await.map(drop) })
    }

    /// Does the work of [`Self::check_other_writers`], and returns the markers of each file.
    pub(crate) async fn read_untagged_files(&self) -> Result<HashMap<Path, Markers>, Error> {
        let files = self.delta.snapshot()?.log_data();
        let untagged = files.iter().filter(|file| FileTags::of(file) == FileTags::default());
        let untagged: HashSet<Path> = untagged.map(|file| file.object_store_path()).collect();
        self.untagged_markers.lock().retain(|path, _| untagged.contains(path));
        let mut all = HashMap::new();
        for path in untagged {
            let known = self.untagged_markers.lock().get(&path).copied();
            let markers = if let Some(markers) = known { markers } else { self.check_events_of(&path).await? };
            self.untagged_markers.lock().insert(path.clone(), markers);
            all.insert(path, markers);
        }
        Ok(all)
    }

    /// Returns the markers of the file. A file that cannot be opened passes, because its readers fail by themselves.
    async fn check_events_of(&self, path: &Path) -> Result<Markers, Error> {
        let (store, feature) = (self.delta.object_store(), &self.group.event_time_feature().name);
        let Some((meta, footer)) = open_committed(&store, path).await? else { return Ok(Markers::ANY) };
        let is_wanted =
            |name: &str| [feature, EVENT_TIME, FEATURES, IS_DELETED, OPERATION, REVERTED_STAMP].contains(&name);
        let (mut batches, mut markers) = (read_columns(&store, &meta, footer, is_wanted)?, Markers::default());
        while let Some(batch) = batches.try_next().await? {
            if has_changed_event(&self.group, &complete(&self.group, &batch, None, None, is_wanted)?) {
                return Err(Error::EventsChanged { path: path.to_string() });
            }
            markers = markers.merge(Markers::of_batch(&batch)?);
        }
        Ok(markers)
    }
}

fn has_changed_event(group: &FeatureGroup, rows: &RecordBatch) -> bool {
    let column = |name: &str| rows.column_by_name(name).expect("the rows have these columns");
    let (feature, deleted) = (column(&group.event_time_feature().name), column(IS_DELETED).as_boolean());
    let derived =
        column(EVENT_TIME).as_primitive::<TimestampMicrosecondType>().iter().zip(column(OPERATION).as_string::<i32>());
    derived.enumerate().any(|(row, (micros, operation))| {
        let events = [Operation::Put, Operation::Delete, Operation::Reset];
        let event = events.into_iter().find(|event| Some(event.as_str()) == operation);
        micros.zip(event).is_some_and(|(micros, event)| {
            deleted.is_null(row) || deleted.value(row) == (event == Operation::Put) || !is_time(feature, row, micros)
        })
    })
}

/// Whether a value of the event time feature is the time that was rounded down to `micros`.
fn is_time(feature: &dyn Array, row: usize, micros: i64) -> bool {
    match scalar_at(feature, row) {
        Some(Scalar::Timestamp(time)) => time == micros,
        // The double is a rounded time too.
        Some(Scalar::Fractional(seconds)) => {
            (seconds * 1e6 - micros as f64).abs() <= 1.0 + (micros as f64).abs() * 4.0 * f64::EPSILON
        }
        Some(Scalar::String(text)) => EventTime::parse_iso(text).is_ok_and(|time| time.micros() == micros),
        _ => false,
    }
}
