//! A merge: a load whose rows are patches (`docs/internals/adr/0063-patches.md`).
//!
//! The rows wait in a temporary file, which becomes the spine of a point-in-time join with the group's own history. The join
//! gives them copies of the other features, for engines that read the files and for the checks of whole records.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch, StringArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use futures::StreamExt;
use futures::stream::BoxStream;
use granary_offline_store::{LoadRows, WRITE_STAMP, arrow_schema};
use granary_query::QueryHandle;
use granary_query::spool::Spool;
use granary_types::{EventTime, FeatureType};

use super::check::RowChecker;
use crate::job::RunningJob;
use crate::{Context, Error};

/// The column with each row's event time, as a text with nanoseconds.
const CUT_OFF: &str = "granary_cut_off";

/// Collects the rows of a merge in a temporary file.
pub(super) struct PartialRows<'a> {
    checker: &'a RowChecker,
    /// The features that the rows hold, and then [`CUT_OFF`].
    schema: SchemaRef,
    file: Spool,
}

impl<'a> PartialRows<'a> {
    pub(super) fn new(checker: &'a RowChecker, query: &QueryHandle) -> Result<Self, Error> {
        let table = arrow_schema(&checker.group);
        let held = checker.group.schema.features().iter().zip(table.fields());
        let held = held.filter(|(feature, _)| checker.holds(feature.ordinal)).map(|(_, field)| Arc::clone(field));
        let fields: Vec<_> = held.chain([Arc::new(Field::new(CUT_OFF, DataType::Utf8, false))]).collect();
        let schema = Arc::new(Schema::new(fields));
        Ok(Self { checker, file: query.spool(Arc::clone(&schema))?, schema })
    }

    pub(super) fn add(&mut self, rows: LoadRows) -> Result<(), Error> {
        let held = self.checker.group.schema.features().iter().zip(rows.features);
        let held = held.filter(|(feature, _)| self.checker.holds(feature.ordinal)).map(|(_, column)| column);
        let cut_offs =
            StringArray::from_iter_values(rows.event_times.iter().map(|time| time.text(FeatureType::String)));
        let columns = held.chain([Arc::new(cut_offs) as ArrayRef]).collect();
        Ok(self.file.write(&RecordBatch::try_new(Arc::clone(&self.schema), columns)?)?)
    }

    /// Completes the rows from the history, and returns them in their order.
    pub(super) async fn merge(
        self,
        context: &Context,
        job: &RunningJob,
    ) -> Result<BoxStream<'a, Result<LoadRows, Error>>, Error> {
        let (checker, rows) = (self.checker, self.file.finish()?);
        job.step("wait for the offline store");
        job.unless_stopped(async { Ok(context.query.wait_until_flushed(checker.group.id).await?) }).await?;
        job.counted_step("merge rows", 0, "rows");
        let others = checker.group.schema.features().iter().filter(|feature| !checker.holds(feature.ordinal));
        let columns: Vec<&str> = others.map(|feature| feature.name.as_str()).chain([WRITE_STAMP]).collect();
        let joined = context.query.join_history(&checker.group, &columns, (&rows, CUT_OFF)).await?;
        Ok(joined.map(move |batch| complete_rows(checker, &batch?)).boxed())
    }
}

/// Converts and checks joined rows.
fn complete_rows(checker: &RowChecker, joined: &RecordBatch) -> Result<LoadRows, Error> {
    let (group, column) = (&checker.group, |name: &str| joined.column_by_name(name).expect("it was joined"));
    let table = arrow_schema(group);
    let features = table.fields()[..group.schema.features().len()].iter();
    let features = features.map(|field| cast(column(field.name()), field.data_type())).collect::<Result<_, _>>()?;
    let cut_offs = column(CUT_OFF).as_string::<i32>().iter().flatten();
    let event_times = cut_offs.map(|text| EventTime::parse(FeatureType::String, text)).collect::<Result<_, _>>()?;
    let rows = LoadRows { features, event_times };
    checker.check_merged(&rows, column(WRITE_STAMP))?;
    Ok(rows)
}
