//! Makes the profile of a feature group: distributions, drift, freshness, and the results of expectations. All that a profile says
//! about written rows is about one period.

use std::collections::BTreeMap;
use std::sync::Arc;

use granary_proto::internal::{FeatureSketch, RowSample, Summary, TrainingSample};
use granary_proto::v1::{
    Distribution, Drift, ExpectationResult, ExpectationState, FeatureGroupProfile, FeatureProfile, RecordTimes,
};
use granary_types::expectation::Rule;
use granary_types::{Feature, FeatureGroup, FeatureOrdinal};

use crate::Error;
use crate::baselines::{Baseline, Reader};
use crate::comparison::{Comparison, Judged};
use crate::freshness::{judge_freshness, served_freshness};
use crate::sample::is_measured;
use crate::scan::EARLIER;
use crate::served::ServedSample;
use crate::sketch::{distribution, merge, new_category_share, sketch};
use crate::update::Statistics;

/// A profile in the making. Baselines are added one at a time, because their samples are large.
#[derive(Debug)]
pub(crate) struct ProfileBuilder {
    pub(crate) group: Arc<FeatureGroup>,
    pub(crate) statistics: Statistics,
    pub(crate) served: ServedSample,
    pub(crate) readers: Vec<Reader>,
    /// Where the period begins.
    pub(crate) since_us: i64,
    /// Whether the caller has chosen the period, so that all of its rows are compared, whenever a baseline was made.
    pub(crate) is_chosen: bool,
    pub(crate) compared: BTreeMap<FeatureOrdinal, Compared>,
}

/// What the baselines say about a feature.
#[derive(Debug, Default)]
pub(crate) struct Compared {
    drifts: Vec<Drift>,
    /// The set that is shown, with the feature in its rows and in the puts behind it.
    shown: Option<(String, [Option<Distribution>; 2])>,
    /// The oldest set, with the sketch and the number of these puts.
    oldest: Option<(FeatureSketch, u64)>,
}

/// Some periods, taken together.
struct Window<'a>(Vec<&'a Summary>);

impl Window<'_> {
    fn puts(&self) -> u64 {
        self.0.iter().map(|period| period.puts).sum()
    }

    fn sketch(&self, feature: FeatureOrdinal) -> Result<FeatureSketch, Error> {
        merge(self.0.iter().filter_map(|period| period.features.get(usize::from(feature.0))))
    }
}

impl ProfileBuilder {
    pub(crate) fn add_baseline(&mut self, baseline: &Baseline, sample: &TrainingSample) -> Result<(), Error> {
        let since_us = if self.is_chosen { EARLIER } else { baseline.created_at_us };
        let comparison = Comparison { group: &self.group, baseline, sample };
        let mut by_feature = BTreeMap::<_, Vec<Judged>>::new();
        let written = comparison.written(&self.statistics.sample, since_us);
        for judged in written.into_iter().chain(comparison.served(&self.served, &self.readers)) {
            by_feature.entry(judged.feature).or_default().push(judged);
        }
        for feature in self.group.schema.features() {
            let compared = self.compared.entry(feature.ordinal).or_default();
            let new = with_writers(by_feature.remove(&feature.ordinal).unwrap_or_default());
            let worst = |drifts: &[Drift]| drifts.iter().map(|drift| drift.ratio).fold(1.0, f64::max);
            if is_measured(&self.group, feature.ordinal)
                && (compared.shown.is_none() || worst(&new) > worst(&compared.drifts))
            {
                compared.show(sample, feature.ordinal)?;
            }
            compared.drifts.extend(new);
        }
        Ok(())
    }

    pub(crate) fn finish(&self, records: Option<RecordTimes>, now_us: i64) -> Result<FeatureGroupProfile, Error> {
        let (group, Statistics { manifest, recent, .. }) = (&self.group, &self.statistics);
        let served = self.served.summarize(group)?;
        let features = group.schema.features().iter().map(|feature| self.feature(feature, &Window(vec![&served])));
        let expectations = group.expectations.list.iter().enumerate().map(|(index, expectation)| {
            let (state, observed) = self.judge(index, &expectation.rule)?;
            Ok(ExpectationResult { expectation: expectation.text.clone(), state: state.into(), observed })
        });
        let events: u64 = self.written_since(EARLIER).0.iter().map(|period| period.puts + period.deletes).sum();
        let mut profile = FeatureGroupProfile {
            feature_group: group.name.clone(),
            computed_at_us: now_us,
            table_version: manifest.table_version,
            rows: manifest.rows,
            reverted_rows: manifest.reverted_rows,
            recent_rows: self.written_since(EARLIER).puts(),
            newest_event_us: manifest.newest_event_us,
            last_write_us: recent.values().map(|period| period.last_write_us).max().filter(|time| *time > 0),
            features: features.collect::<Result<_, _>>()?,
            expectations: expectations.collect::<Result<_, Error>>()?,
            unreachable_nodes: self.served.unreachable_nodes.clone(),
            written_since_us: (events < manifest.rows).then_some(self.since_us),
            lost_baselines: Vec::new(),
            records,
            served: self.readers.iter().filter_map(|reader| served_freshness(&self.served, reader)).collect(),
        };
        judge_freshness(group, &mut profile, now_us);
        Ok(profile)
    }

    /// The part of the period from a time on.
    fn written_since(&self, time_us: i64) -> Window<'_> {
        Window(self.statistics.recent.range(time_us.max(self.since_us)..).map(|(_, period)| period).collect())
    }

    fn feature(&self, feature: &Feature, served: &Window<'_>) -> Result<FeatureProfile, Error> {
        let describe = |rows: &Window<'_>| {
            distribution(&rows.sketch(feature.ordinal)?, rows.puts(), is_measured(&self.group, feature.ordinal))
        };
        let compared = self.compared.get(&feature.ordinal);
        let (training_set, [training, written_for_training]) =
            compared.and_then(|it| it.shown.clone()).unwrap_or_default();
        let mut drifts = compared.map(|it| it.drifts.clone()).unwrap_or_default();
        drifts.sort_by(|one, other| other.ratio.total_cmp(&one.ratio));
        Ok(FeatureProfile {
            name: feature.name.clone(),
            written: describe(&self.written_since(EARLIER))?,
            served: describe(served)?.map(|it| Distribution { is_sample: true, is_estimate: true, ..it }),
            training,
            written_for_training,
            training_set,
            drifts,
        })
    }

    fn judge(&self, index: usize, rule: &Rule) -> Result<(ExpectationState, String), Error> {
        let recent = self.written_since(EARLIER);
        let violations: u64 = recent.0.iter().filter_map(|period| period.violations.get(index)).sum();
        let puts = recent.puts() - recent.0.iter().filter_map(|period| period.unjudged.get(index)).sum::<u64>();
        Ok(match rule {
            Rule::Freshness(_) | Rule::RecordAge(..) => (ExpectationState::Unknown, String::new()),
            _ if puts == 0 => (ExpectationState::Unknown, "there are no puts to judge".to_owned()),
            Rule::Value { .. } => {
                (ExpectationState::of(violations == 0), format!("violated by {violations} of {puts} puts"))
            }
            Rule::NullShare(_, most) => {
                let share = violations as f64 / puts as f64;
                (
                    ExpectationState::of(share <= most + f64::EPSILON),
                    format!("{violations} of {puts} puts have no value ({:.1}%)", 100.0 * share),
                )
            }
            Rule::NewCategoryShare(feature, most) => self.judge_categories(*feature, *most)?,
        })
    }

    /// Categories are new if the oldest baseline lacks them, or else what was written before the expectations were set or
    /// before the recent periods.
    fn judge_categories(&self, feature: FeatureOrdinal, most: f64) -> Result<(ExpectationState, String), Error> {
        let (reference, reference_rows, current, name) =
            match self.compared.get(&feature).and_then(|it| it.oldest.clone()) {
                Some((sketch, puts)) => {
                    (sketch, puts, self.written_since(EARLIER), "the rows behind the oldest baseline".to_owned())
                }
                None => {
                    let set_at_us = self.group.expectations.set_at_ms.cast_signed() * 1_000;
                    let current = self.written_since(if self.is_chosen { EARLIER } else { set_at_us });
                    let first_us = current.0.first().map_or(i64::MAX, |period| period.start_us);
                    let before = Window(self.statistics.recent.range(..first_us).map(|(_, period)| period).collect());
                    (before.sketch(feature)?, before.puts(), current, "the earlier rows".to_owned())
                }
            };
        let (sketch, mut is_estimate) = (current.sketch(feature)?, false);
        for (sketch, rows) in [(&reference, reference_rows), (&sketch, current.puts())] {
            is_estimate |= distribution(sketch, rows, true)?.is_some_and(|it| it.is_estimate);
        }
        Ok(match new_category_share(&reference, &sketch)? {
            None => (ExpectationState::Unknown, format!("no category is known of {name}")),
            Some(_) if sketch.values == 0 => (ExpectationState::Unknown, format!("no value was written after {name}")),
            Some(share) => {
                let about = if is_estimate { "about " } else { "" };
                (
                    ExpectationState::of(share <= most),
                    format!("{about}{:.1}% of the values are not in {name}", 100.0 * share),
                )
            }
        })
    }
}

impl Compared {
    /// Takes the distributions of a training set, if the set has the feature. Of several joins of the group, the first counts.
    fn show(&mut self, sample: &TrainingSample, feature: FeatureOrdinal) -> Result<(), Error> {
        let sketch_of = |rows: &RowSample| {
            let column = rows.ordinals.iter().position(|it| *it == u32::from(feature.0))?;
            Some(
                sketch(rows.sampled.iter().filter_map(|row| row.values.get(column)), 1 << rows.level)
                    .map(|it| (it, rows.rows)),
            )
        };
        let Some((written, puts)) = sample.written.as_ref().and_then(sketch_of).transpose()? else { return Ok(()) };
        let (joined, labels) = sample.joined.values().find_map(sketch_of).transpose()?.unwrap_or_default();
        let distributions = [distribution(&joined, labels, true)?, distribution(&written, puts, true)?];
        self.shown = Some((sample.training_set.clone(), distributions));
        self.oldest.get_or_insert((written, puts));
        Ok(())
    }
}

/// An online record does not say who wrote it. So drift of served values names the writers of the drifted puts, unless only one of the
/// two changes is about nulls.
fn with_writers(mut all: Vec<Judged>) -> Vec<Drift> {
    if let Some(written) = all.iter().find(|it| !it.drift.principals.is_empty()) {
        let (writers, is_about_nulls) = (written.drift.principals.clone(), written.is_about_nulls);
        for it in
            all.iter_mut().filter(|it| it.drift.is_served && it.drift.drifted && it.is_about_nulls == is_about_nulls)
        {
            it.drift.sentence += &format!("; the puts by {} have drifted too", writers.join(" and "));
            it.drift.principals.clone_from(&writers);
        }
    }
    all.into_iter().map(|judged| judged.drift).collect()
}
