//! Converts joined rows to the result: the features in the order of their positions, with their defaults in place of nulls.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, Scalar};
use arrow::compute::kernels::zip::zip;
use arrow::compute::{cast, is_null};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use granary_ingest::columns::{arrow_type, to_array};
use granary_row::columns::Column;
use granary_types::computed::REQUEST;
use granary_types::{Feature, FeatureValue};

use super::history::History;
use super::plan::JoinPlan;
use crate::Error;

/// The columns of a join's result.
#[derive(Debug)]
pub(crate) struct ResultColumns {
    pub(crate) schema: SchemaRef,
    /// For each column, its index among the joined and the computed columns.
    sources: Vec<usize>,
    /// For each feature with a default, its index among the joined columns, and an array with only the default.
    defaults: Vec<(usize, ArrayRef)>,
    plan: Arc<JoinPlan>,
    /// The index of the first feature in the joined rows.
    first_feature: usize,
}

impl ResultColumns {
    /// # Errors
    /// As [`JoinPlan::schema`].
    pub(crate) fn of(plan: &Arc<JoinPlan>, spine: &SchemaRef) -> Result<Self, Error> {
        let (mut fields, first_feature) =
            (plan.schema(spine)?.fields().to_vec(), plan.added_keys().schema(spine).fields().len());
        let features = plan.histories.iter().flat_map(|History { group, spec, .. }| {
            let features = spec.features.iter().filter_map(|it| group.schema.by_name(&it.feature));
            features.zip(&spec.signature.outputs)
        });
        let (mut placed, mut defaults) = (Vec::new(), Vec::new());
        for ((feature, output), index) in features.zip(first_feature..) {
            if let Some(value) = &output.default {
                defaults.push((index, array_of(feature, value, fields[index].data_type())?));
            }
            placed.push((output.position, index));
        }
        if let Some(service) = plan.computed.as_ref().map(|computed| &computed.service) {
            placed.retain(|(position, _)| *position < service.output_count);
            for (feature, position) in service.features.iter().zip(&service.positions) {
                // The spine has the name of a request input that is passed on to the model.
                let is_input =
                    service.request_inputs.iter().any(|input| input.name.eq_ignore_ascii_case(&feature.name));
                let column = if is_input { format!("{REQUEST}__{}", feature.name) } else { feature.name.clone() };
                if fields.iter().any(|field| field.name().eq_ignore_ascii_case(&column)) {
                    return Err(super::Error::DuplicateOutput { column }.into());
                }
                placed.push((*position, fields.len()));
                fields.push(Arc::new(Field::new(column, arrow_type(feature), true)));
            }
        }
        placed.sort_by_key(|(position, _)| *position);
        let sources: Vec<_> = (0..spine.fields().len()).chain(placed.into_iter().map(|(_, source)| source)).collect();
        let schema = Arc::new(Schema::new(sources.iter().map(|index| Arc::clone(&fields[*index])).collect::<Vec<_>>()));
        Ok(Self { schema, sources, defaults, plan: Arc::clone(plan), first_feature })
    }

    /// The features of all joins, without defaults, in rows with the columns of [`JoinPlan::schema`].
    pub(crate) fn features<'a>(&self, joined: &'a RecordBatch) -> &'a [ArrayRef] {
        &joined.columns()[self.first_feature..]
    }

    /// Converts rows with the columns of [`JoinPlan::schema`]. Expressions see the defaults, as in an online read.
    pub(crate) fn convert(&self, joined: &RecordBatch) -> Result<RecordBatch, Error> {
        let mut all = joined.columns().to_vec();
        for (index, default) in self.defaults.iter().filter(|(index, _)| joined.column(*index).null_count() > 0) {
            all[*index] = zip(&is_null(&all[*index])?, &Scalar::new(default), &all[*index])?;
        }
        if let Some(computed) = &self.plan.computed {
            let rows = joined.project(&Vec::from_iter(0..self.first_feature))?;
            let spine = self.plan.spine(rows.schema(), vec![rows.clone()])?;
            let (columns, errors) = computed.evaluate(&rows, &spine, &all[self.first_feature..])?;
            self.plan.environment.metrics.expression_errors.with_label_values(&[self.plan.method]).inc_by(errors);
            all.extend(columns);
        }
        let columns = self.sources.iter().map(|index| Arc::clone(&all[*index]));
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), columns.collect())?)
    }
}

fn array_of(feature: &Feature, value: &FeatureValue, kind: &DataType) -> Result<ArrayRef, Error> {
    let mut column = Column::new(feature, 1);
    column.push_optional(Some(value));
    Ok(cast(&to_array(column)?, kind)?)
}
