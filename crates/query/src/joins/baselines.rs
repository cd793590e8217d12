//! Samples the joined rows of a training set that is saved, so that later values can be compared with them.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use granary_proto::internal::JoinSample;
use granary_statistics::BaselineSampler;
use granary_types::FeatureGroup;

use super::history::History;
use super::plan::JoinPlan;
use super::spine::column_index;
use crate::Error;

/// A sample for each feature group of a join.
pub(crate) struct Baselines {
    plan: Arc<JoinPlan>,
    samples: Vec<GroupSample>,
    /// The index of the cut-off among the joined columns.
    cut_off: usize,
}

struct GroupSample {
    group: Arc<FeatureGroup>,
    /// The indexes of its key and of its features among the joined columns.
    key: usize,
    features: Range<usize>,
    sampler: BaselineSampler,
}

impl Baselines {
    /// Creates empty samples for a join with a spine of these columns.
    pub(crate) fn new(plan: Arc<JoinPlan>, spine: &SchemaRef) -> Result<Self, Error> {
        let spine = &plan.added_keys().schema(spine);
        let (mut samples, mut end) = (Vec::new(), spine.fields().len());
        for History { version, spec, view, .. } in &plan.histories {
            let features = end..end + spec.features.len();
            end = features.end;
            // Nothing is written to a view that could be compared with a baseline.
            let Some(group) = version.as_ref().filter(|_| view.is_none()).map(|table| Arc::clone(table.group())) else {
                continue;
            };
            let sampler = BaselineSampler::new(&group, spec.features.iter().map(|feature| feature.feature.as_str()));
            samples.push(GroupSample {
                group,
                key: column_index("the spine", spine, &spec.key_column)?,
                features,
                sampler,
            });
        }
        Ok(Self { cut_off: column_index("the spine", spine, &plan.cut_off_column)?, plan, samples })
    }

    /// Adds joined rows.
    pub(crate) fn push(&mut self, rows: &RecordBatch) -> Result<(), Error> {
        let cut_offs = rows.project(&[self.cut_off])?;
        let spine = self.plan.spine(cut_offs.schema(), vec![cut_offs])?;
        for GroupSample { key, features, sampler, .. } in &mut self.samples {
            sampler.push(rows.column(*key), spine.cut_offs(), &rows.columns()[features.clone()])?;
        }
        Ok(())
    }

    /// For each group, the samples of its joins.
    pub(crate) fn finish(self) -> Vec<(Arc<FeatureGroup>, Vec<JoinSample>)> {
        let mut groups: Vec<(Arc<FeatureGroup>, Vec<JoinSample>)> = Vec::new();
        for GroupSample { group, sampler, .. } in self.samples {
            match groups.iter_mut().find(|(other, _)| other.id == group.id) {
                Some((_, joins)) => joins.push(sampler.finish()),
                None => groups.push((group, vec![sampler.finish()])),
            }
        }
        groups
    }
}
