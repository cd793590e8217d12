//! Samples a training set that is saved, and the puts that it was joined from, so that the set can become a baseline.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::{SchemaRef, TimestampMicrosecondType};
use futures::TryStreamExt;
use granary_offline_store::{EVENT_TIME, FEATURES, OfflineTable};
use granary_proto::internal::{RowSample, TrainingSample};
use granary_statistics::RowSampler;
use granary_types::{EventTime, Feature, FeatureGroup, FeatureOrdinal};

use super::history::History;
use super::plan::JoinPlan;
use super::spine::column_index;
use super::view_join::narrowed;
use crate::Error;

/// A sample for each join of a training set.
pub(crate) struct Samples {
    plan: Arc<JoinPlan>,
    /// By the index of the join. Nodes sample no reads of window views, so these joins have no sample.
    joins: BTreeMap<u32, JoinSampler>,
    /// The index of the cut-off among the joined columns.
    cut_off: usize,
    first_cut_off_us: i64,
    last_cut_off_us: i64,
}

struct JoinSampler {
    /// The indexes of its key and of its features among the joined columns.
    key: usize,
    features: Range<usize>,
    sampler: RowSampler,
}

impl Samples {
    /// Creates empty samples for a join with a spine of these columns.
    pub(crate) fn new(plan: Arc<JoinPlan>, spine: &SchemaRef) -> Result<Self, Error> {
        let spine = &plan.added_keys().schema(spine);
        let (mut joins, mut end) = (BTreeMap::new(), spine.fields().len());
        for (history, index) in plan.histories.iter().zip(0..) {
            let features = end..end + history.spec.features.len();
            end = features.end;
            if history.view.is_none() {
                let sampler = RowSampler::new(&history.group, joined_features(history).map(|it| it.ordinal).collect());
                joins.insert(
                    index,
                    JoinSampler { key: column_index("the spine", spine, &history.spec.key_column)?, features, sampler },
                );
            }
        }
        let cut_off = column_index("the spine", spine, &plan.cut_off_column)?;
        Ok(Self { plan, joins, cut_off, first_cut_off_us: i64::MAX, last_cut_off_us: i64::MIN })
    }

    /// Adds joined rows.
    pub(crate) fn push(&mut self, rows: &RecordBatch) -> Result<(), Error> {
        let cut_offs = rows.project(&[self.cut_off])?;
        let spine = self.plan.spine(cut_offs.schema(), vec![cut_offs])?;
        let times_us = || spine.cut_offs().iter().map(|time| time.map(EventTime::micros));
        self.first_cut_off_us = times_us().flatten().fold(self.first_cut_off_us, i64::min);
        self.last_cut_off_us = times_us().flatten().fold(self.last_cut_off_us, i64::max);
        for JoinSampler { key, features, sampler } in self.joins.values_mut() {
            sampler.push(rows.column(*key), times_us(), &rows.columns()[features.clone()], None)?;
        }
        Ok(())
    }

    /// Returns a sample for each table, without the name and the time of the set. Reads the part of each table that the set has used.
    pub(crate) async fn finish(mut self) -> Result<Vec<(Arc<FeatureGroup>, TrainingSample)>, Error> {
        let mut by_table = BTreeMap::new();
        for (history, index) in self.plan.histories.iter().zip(0..) {
            let Some(table) = &history.version else { continue };
            let (_, histories, joined) =
                by_table.entry(table.group().id).or_insert((table, Vec::new(), BTreeMap::new()));
            histories.push(history);
            joined.extend(self.joins.remove(&index).map(|join| (index, join.sampler.finish())));
        }
        let mut samples = Vec::new();
        for (table, histories, joined) in by_table.into_values() {
            let group = self.plan.session.access().source_of(&histories[0].group)?;
            let written = Some(self.sample_puts(&group, table, &histories).await?);
            samples.push((group, TrainingSample { joined, written, ..TrainingSample::default() }));
        }
        Ok(samples)
    }

    async fn sample_puts(
        &self,
        group: &Arc<FeatureGroup>,
        table: &OfflineTable,
        histories: &[&History],
    ) -> Result<RowSample, Error> {
        let (mut used, mut first_us) =
            (BTreeSet::from_iter(group.key_features().map(|it| it.ordinal)), self.first_cut_off_us);
        for history in histories {
            let (features, oldest_us) = self.used_by(history);
            used.extend(features);
            first_us = first_us.min(oldest_us);
        }
        let features: Vec<_> = used.into_iter().filter_map(|ordinal| group.schema.by_ordinal(ordinal)).collect();
        let mut columns = vec![group.record_identifier_feature().name.as_str(), EVENT_TIME];
        columns.extend(features.iter().map(|feature| feature.name.as_str()));
        let end = columns.len();
        columns.extend(histories[0].table.schema().index_of(FEATURES).map(|_| FEATURES));
        let mut sampler = RowSampler::new(group, features.iter().map(|feature| feature.ordinal).collect());
        if first_us <= self.last_cut_off_us {
            let mut puts =
                histories[0].puts(&self.plan.session, table, (first_us, self.last_cut_off_us), &columns).await?;
            while let Some(rows) = puts.try_next().await? {
                let times_us = rows.column(1).as_primitive::<TimestampMicrosecondType>();
                sampler.push(rows.column(0), times_us.iter(), &rows.columns()[2..end], rows.columns().get(end))?;
            }
        }
        Ok(sampler.finish())
    }

    /// The features of its table that a join has used, and the oldest event time.
    fn used_by(&self, history: &History) -> (Vec<FeatureOrdinal>, i64) {
        let Some(view) = &history.group.view else {
            return (joined_features(history).map(|it| it.ordinal).collect(), history.oldest_joined_us.load(Relaxed));
        };
        let view = narrowed(view, &joined_features(history).cloned().collect::<Vec<_>>());
        let longest_seconds = view.aggregates.iter().map(|it| it.window_seconds).max().unwrap_or(0);
        let variables = view.arguments.iter().flat_map(|argument| &argument.variables);
        (variables.map(|it| it.ordinal).collect(), self.first_cut_off_us - i64::from(longest_seconds) * 1_000_000)
    }
}

fn joined_features(history: &History) -> impl Iterator<Item = &Feature> {
    history.spec.features.iter().filter_map(|it| history.group.schema.by_name(&it.feature))
}
