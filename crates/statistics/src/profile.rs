//! Makes the profile of a feature group from its summaries: distributions, drift, and the results of expectations.

use std::sync::Arc;
use std::time::Duration;

use granary_proto::internal::{Baseline, BaselineFeature, FeatureSketch, Summary};
use granary_proto::v1::{
    Distribution, Drift, ExpectationResult, ExpectationState, FeatureGroupProfile, FeatureProfile,
};
use granary_types::expectation::Rule;
use granary_types::{Feature, FeatureGroup, FeatureOrdinal};

use crate::drift::{SIZE_MIN, Shape, variation_for};
use crate::numbers::quantiles;
use crate::sample::is_measured;
use crate::scan::EARLIER;
use crate::served::ServedSample;
use crate::sketch::{distribution, merge};
use crate::update::Statistics;
use crate::{Error, HOUR_US};

/// All that a profile is made from.
#[derive(Debug)]
pub(crate) struct Inputs {
    pub(crate) group: Arc<FeatureGroup>,
    pub(crate) statistics: Statistics,
    /// The newest first. Each has the hours of event time that are compared with it if nothing was written after it.
    pub(crate) baselines: Vec<Baseline>,
    pub(crate) later_hours: Vec<Vec<Summary>>,
    pub(crate) served: ServedSample,
    /// Whether the caller has chosen the rows, so that all of them are compared, whenever the baseline was made.
    pub(crate) is_chosen: bool,
    pub(crate) now_us: i64,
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

    /// The length of event time that it spans, whatever a few late events say.
    fn span_us(&self, group: &FeatureGroup) -> Result<i64, Error> {
        let hours = quantiles(&self.sketch(group.event_time)?, &[0.05, 0.95])?;
        let hours = if let [first, last] = hours[..] { (last - first) / 0.9 + 1.0 } else { 1.0 };
        Ok((hours * HOUR_US as f64) as i64)
    }

    /// The distribution of a feature, and its drift from a baseline.
    fn compare(
        &self,
        group: &FeatureGroup,
        feature: &Feature,
        trained: Option<&BaselineFeature>,
    ) -> Result<(Option<Distribution>, Option<Drift>), Error> {
        let sketch = self.sketch(feature.ordinal)?;
        let distribution = distribution(&sketch, self.puts(), is_measured(group, feature.ordinal))?;
        let Some(BaselineFeature { sketch: Some(baseline), variations, .. }) = trained else {
            return Ok((distribution, None));
        };
        let usual = variation_for(variations, self.span_us(group)?);
        Ok((distribution, Shape::of(baseline)?.drift(&Shape::of(&sketch)?, &usual)))
    }
}

impl Inputs {
    pub(crate) fn profile(&self) -> Result<FeatureGroupProfile, Error> {
        let (group, Statistics { manifest, recent }) = (&self.group, &self.statistics);
        let served = self.served.summarize(group)?;
        let features = group.schema.features().iter().map(|feature| self.feature(feature, &Window(vec![&served])));
        let expectations = group.expectations.list.iter().enumerate().map(|(index, expectation)| {
            let (state, observed) = self.judge(index, &expectation.rule)?;
            Ok(ExpectationResult { expectation: expectation.text.clone(), state: state.into(), observed })
        });
        let mut profile = FeatureGroupProfile {
            feature_group: group.name.clone(),
            computed_at_us: self.now_us,
            table_version: manifest.table_version,
            rows: manifest.rows,
            reverted_rows: manifest.reverted_rows,
            recent_rows: self.written_since(EARLIER).puts(),
            newest_event_us: manifest.newest_event_us,
            last_write_us: recent.values().map(|period| period.last_write_us).max().filter(|time| *time > 0),
            features: features.collect::<Result<_, _>>()?,
            expectations: expectations.collect::<Result<_, Error>>()?,
            unreachable_nodes: self.served.unreachable_nodes.clone(),
        };
        judge_freshness(group, &mut profile, self.now_us);
        Ok(profile)
    }

    /// The recent periods that begin at or after a time.
    fn written_since(&self, time_us: i64) -> Window<'_> {
        let first = if self.is_chosen { EARLIER + 1 } else { time_us.max(EARLIER + 1) };
        Window(self.statistics.recent.range(first..).map(|(_, period)| period).collect())
    }

    /// The index of the newest baseline that has the feature, and what it has of it. One with too few rows for a comparison
    /// only counts if there is no other.
    fn trained(&self, feature: FeatureOrdinal) -> Option<(usize, &BaselineFeature)> {
        let all = self.baselines.iter().enumerate().filter_map(|(index, baseline)| {
            Some((index, baseline.features.iter().find(|it| it.ordinal == u32::from(feature.0))?))
        });
        all.min_by_key(|(_, trained)| trained.rows < SIZE_MIN as u64)
    }

    /// The rows that are compared with a baseline.
    fn after_baseline(&self, index: usize) -> Window<'_> {
        let written = self.written_since(self.baselines[index].created_at_us);
        if written.puts() > 0 || self.is_chosen { written } else { Window(self.later_hours[index].iter().collect()) }
    }

    fn feature(&self, feature: &Feature, served: &Window<'_>) -> Result<FeatureProfile, Error> {
        let mut profile = FeatureProfile { name: feature.name.clone(), ..FeatureProfile::default() };
        let trained = self.trained(feature.ordinal);
        (profile.served, profile.served_drift) = served.compare(&self.group, feature, trained.map(|(_, it)| it))?;
        profile.served.iter_mut().for_each(|served| (served.is_sample, served.is_estimate) = (true, true));
        if let Some((index, trained)) = trained {
            let baseline = &self.baselines[index];
            profile.training_set.clone_from(&baseline.training_set);
            profile.training =
                trained.sketch.as_ref().map(|sketch| distribution(sketch, trained.rows, true)).transpose()?.flatten();
            (profile.written, profile.written_drift) =
                self.after_baseline(index).compare(&self.group, feature, Some(trained))?;
        }
        if profile.written_drift.is_none() {
            (profile.written, _) = self.written_since(EARLIER).compare(&self.group, feature, None)?;
        }
        Ok(profile)
    }

    fn judge(&self, index: usize, rule: &Rule) -> Result<(ExpectationState, String), Error> {
        let recent = self.written_since(EARLIER);
        let (puts, violations) =
            (recent.puts(), recent.0.iter().filter_map(|period| period.violations.get(index)).sum::<u64>());
        Ok(match rule {
            Rule::Freshness(_) => (ExpectationState::Unknown, String::new()),
            _ if puts == 0 => (ExpectationState::Unknown, "there are no puts to judge".to_owned()),
            Rule::Value { .. } => (state(violations == 0), format!("violated by {violations} of {puts} puts")),
            Rule::NullShare(_, most) => {
                let share = violations as f64 / puts as f64;
                (
                    state(share <= most + f64::EPSILON),
                    format!("{violations} of {puts} puts have no value ({:.1}%)", 100.0 * share),
                )
            }
            Rule::NewCategoryShare(feature, most) => self.judge_categories(*feature, *most)?,
        })
    }

    /// Categories are new if the training set lacks them, or else what was written before the expectations were set or
    /// before the recent periods.
    fn judge_categories(&self, feature: FeatureOrdinal, most: f64) -> Result<(ExpectationState, String), Error> {
        let (reference, reference_rows, current, name) = match self.trained(feature) {
            Some((index, trained)) => {
                let name = format!("training set {}", self.baselines[index].training_set);
                (trained.sketch.clone().unwrap_or_default(), trained.rows, self.after_baseline(index), name)
            }
            None => {
                let current = self.written_since(self.group.expectations.set_at_ms.cast_signed() * 1_000);
                let first_us = current.0.first().map_or(i64::MAX, |period| period.start_us);
                let before = Window(self.statistics.recent.range(..first_us).map(|(_, period)| period).collect());
                (before.sketch(feature)?, before.puts(), current, "the earlier rows".to_owned())
            }
        };
        let (sketch, mut is_estimate) = (current.sketch(feature)?, false);
        for (sketch, rows) in [(&reference, reference_rows), (&sketch, current.puts())] {
            is_estimate |= distribution(sketch, rows, true)?.is_some_and(|it| it.is_estimate);
        }
        Ok(match Shape::of(&reference)?.new_category_share(&Shape::of(&sketch)?) {
            None => (ExpectationState::Unknown, format!("no category is known of {name}")),
            Some(_) if sketch.values == 0 => (ExpectationState::Unknown, format!("no value was written after {name}")),
            Some(share) => {
                let about = if is_estimate { "about " } else { "" };
                (state(share <= most), format!("{about}{:.1}% of the values are not in {name}", 100.0 * share))
            }
        })
    }
}

fn state(has_passed: bool) -> ExpectationState {
    if has_passed { ExpectationState::Passed } else { ExpectationState::Failed }
}

/// Judges the expectations of freshness in a profile as of `now_us`, which may be long after it was computed.
pub fn judge_freshness(group: &FeatureGroup, profile: &mut FeatureGroupProfile, now_us: i64) {
    let age = profile
        .newest_event_us
        .map(|newest_us| Duration::from_secs(((now_us - newest_us) / 1_000_000).max(0).cast_unsigned()));
    for expectation in &group.expectations.list {
        let Rule::Freshness(most) = expectation.rule else { continue };
        for result in profile.expectations.iter_mut().filter(|result| result.expectation == expectation.text) {
            result.set_state(state(age.is_some_and(|age| age <= most)));
            result.observed = match age {
                Some(age) => {
                    let text = humantime::format_duration(age).to_string();
                    format!("the newest event is {} old", text.split(' ').take(2).collect::<Vec<_>>().join(" "))
                }
                None => "there is no event".to_owned(),
            };
        }
    }
}
