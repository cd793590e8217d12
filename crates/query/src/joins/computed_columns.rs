//! Evaluates the expressions of a feature service over joined rows. Request inputs are columns of the spine, and are
//! converted as in an online read.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, TimestampMicrosecondArray};
use granary_expressions::{ComputedService, Source};
use granary_ingest::FLOATS_FROM_TEXTS;
use granary_ingest::columns::{input_columns, to_array};
use granary_proto::signature::Selected;
use granary_proto::v1::ServiceStatement;
use granary_types::{ApiError, EventTime, FeatureType};

use super::history::History;
use super::spine::{Spine, column_index};
use crate::error::Error;
use crate::expressions::{Planner, SqlProgram};

/// The computed features of one join.
#[derive(Debug)]
pub(super) struct ComputedColumns {
    pub(super) statement: ServiceStatement,
    pub(super) service: ComputedService,
    program: SqlProgram,
    /// A selected feature is given by its index among all joined features.
    sources: Vec<Source<usize>>,
}

impl ComputedColumns {
    pub(super) fn new(planner: &Planner, statement: ServiceStatement, histories: &[History]) -> Result<Self, Error> {
        let service = ComputedService::of(&statement)?;
        let sources = service.sources(|variable| {
            let mut joined = histories
                .iter()
                .flat_map(|history| history.spec.features.iter().map(move |feature| (history, feature)));
            joined.position(|(History { group, spec, .. }, joined)| {
                let selected =
                    Selected { group, features: &[variable.ordinal], role: &spec.signature.role, outputs: &[] };
                joined.feature == variable.name && selected.column_of(variable).is_some()
            })
        })?;
        Ok(Self { program: SqlProgram::compile(planner, &service.expressions)?, statement, service, sources })
    }

    /// Returns a column for each computed feature, and the number of errors. `spine` has the cut-offs of `rows`.
    pub(super) fn evaluate(
        &self,
        rows: &RecordBatch,
        spine: &Spine,
        features: &[ArrayRef],
    ) -> Result<(Vec<ArrayRef>, u64), Error> {
        let inputs = self.request_inputs(rows)?;
        let column = |source: &Source<usize>| -> ArrayRef {
            match *source {
                Source::RequestInput(index) => Arc::clone(&inputs[index]),
                Source::Selected(index) => Arc::clone(&features[index]),
                Source::CutOff => {
                    let micros = spine.cut_offs().iter().map(|cut_off| cut_off.map(EventTime::micros));
                    Arc::new(micros.collect::<TimestampMicrosecondArray>().with_timezone("UTC"))
                }
            }
        };
        let evaluated =
            self.program.evaluate_arrays(&self.sources.iter().map(column).collect::<Vec<_>>(), rows.num_rows())?;
        Ok((evaluated.columns.into_iter().map(to_array).collect::<Result<_, _>>()?, evaluated.errors))
    }

    fn request_inputs(&self, rows: &RecordBatch) -> Result<Vec<ArrayRef>, Error> {
        let mut given = Vec::new();
        for input in &self.service.request_inputs {
            let index = column_index("the spine", rows.schema_ref(), &input.name)?;
            if input.kind == FeatureType::String
                && rows.schema_ref().field(index).metadata().contains_key(FLOATS_FROM_TEXTS)
            {
                let message = format!(
                    "the texts of request input {:?} were read as floats: give the labels as Parquet",
                    input.name
                );
                return Err(ApiError::invalid(message).into());
            }
            let values = Arc::clone(rows.column(index));
            given.extend(input_columns(
                &RecordBatch::try_from_iter([(&input.name, values)])?,
                std::slice::from_ref(input),
            )?);
        }
        Ok(self.service.convert_inputs(given, rows.num_rows())?.into_iter().map(to_array).collect::<Result<_, _>>()?)
    }
}
