//! Baselines: the statistics of what a training set took from a feature group, and how much they vary within it.

use arrow::array::{ArrayRef, UInt32Array};
use arrow::compute::take;
use granary_proto::internal::{
    Baseline, BaselineFeature, BaselineSample, FeatureSketch, JoinSample, SampledRow, SampledValue, Variation,
};
use granary_types::{EventTime, FeatureGroup, FeatureType};

use crate::drift::{SIZE_MIN, Shape};
use crate::sample::{distinct_pairs, draw, is_measured, observed, record_hashes, rows_max, sampled};
use crate::sketch::sketch;
use crate::{Error, HOUR_US};

/// Samples the rows of one join of a training set while they are given out, in bounded memory.
#[derive(Debug)]
pub struct BaselineSampler {
    identifier: FeatureType,
    /// For each feature of the sample, its index among the joined columns.
    columns: Vec<usize>,
    /// Its stride doubles whenever it is full.
    sample: JoinSample,
}

impl BaselineSampler {
    /// A sampler for these features of a group, which are joined in this order.
    pub fn new<'a>(group: &FeatureGroup, features: impl Iterator<Item = &'a str>) -> Self {
        let ordinals =
            features.enumerate().filter_map(|(index, name)| Some((index, group.schema.by_name(name)?.ordinal)));
        let measured = ordinals.filter(|(_, ordinal)| is_measured(group, *ordinal));
        let (columns, ordinals) = measured.map(|(index, ordinal)| (index, u32::from(ordinal.0))).unzip();
        let sample = JoinSample { ordinals, stride: 1, last_cut_off_us: i64::MIN, ..JoinSample::default() };
        Self { identifier: group.record_identifier_feature().kind, columns, sample }
    }

    /// Adds rows: their keys, their cut-offs and the joined columns.
    ///
    /// # Errors
    /// [`Error::Table`] for keys that have no text.
    pub fn push(&mut self, keys: &ArrayRef, cut_offs: &[Option<EventTime>], columns: &[ArrayRef]) -> Result<(), Error> {
        let JoinSample { rows, stride, last_cut_off_us, sampled: sample, .. } = &mut self.sample;
        let first = std::mem::replace(rows, *rows + cut_offs.len() as u64);
        *last_cut_off_us = cut_offs.iter().flatten().map(|time| time.micros()).fold(*last_cut_off_us, i64::max);
        let drawn = (0_u32..).zip(cut_offs).map(|(row, time)| (row, *time, draw(0, first + u64::from(row))));
        let drawn: Vec<_> = drawn.filter(|(.., draw)| draw.is_multiple_of(*stride)).collect();
        let keys = take(keys, &drawn.iter().map(|(row, ..)| *row).collect::<UInt32Array>(), None)?;
        for ((row, cut_off, draw), record) in drawn.into_iter().zip(record_hashes(self.identifier, &keys)?) {
            if !draw.is_multiple_of(*stride) {
                continue;
            }
            let values = self.columns.iter().map(|index| sampled(observed(&columns[*index], row as usize))).collect();
            sample.push(SampledRow { cut_off_us: cut_off.map(EventTime::micros), draw, record, values });
            if sample.len() > rows_max(self.columns.len()) {
                *stride *= 2;
                sample.retain(|row| row.draw.is_multiple_of(*stride));
            }
        }
        Ok(())
    }

    /// The sample, in the order of the cut-offs.
    pub fn finish(mut self) -> JoinSample {
        self.sample.sampled.sort_unstable_by_key(|row| (row.cut_off_us, row.draw));
        self.sample
    }
}

/// Computes a baseline. Of a feature that is joined several times, the first join counts. Takes up to about a second.
pub(crate) fn baseline(sample: &BaselineSample) -> Result<Baseline, Error> {
    let mut baseline = Baseline {
        training_set: sample.training_set.clone(),
        created_at_us: sample.created_at_us,
        ..Baseline::default()
    };
    for join in &sample.joins {
        let timed = &join.sampled[join.sampled.partition_point(|row| row.cut_off_us.is_none())..];
        // Without the outer cut-offs, one of which may be far from all others.
        let at = |percent: usize| timed.get(timed.len() * percent / 100).and_then(|row| row.cut_off_us).unwrap_or(0);
        for (index, ordinal) in join.ordinals.iter().enumerate() {
            if baseline.features.iter().any(|feature| feature.ordinal == *ordinal) {
                continue;
            }
            let rows = || join.sampled.iter().filter_map(|row| Some((row.record, row.values.get(index)?)));
            let sketch = sketch(rows().map(|(_, value)| value), join.stride, distinct_pairs(rows()))?;
            let values: Vec<_> = timed.iter().filter_map(|row| row.values.get(index)).collect();
            let variations = variations(&sketch, &values, (at(95) - at(5)) / 9 * 10)?;
            baseline.features.push(BaselineFeature {
                ordinal: *ordinal,
                sketch: Some(sketch),
                variations,
                rows: join.rows,
            });
        }
        baseline.last_cut_off_us = join.last_cut_off_us;
    }
    Ok(baseline)
}

/// How much the halves of a training set differ from the whole, and its quarters, and so on. `values` are in the order
/// of their cut-offs.
fn variations(whole: &FeatureSketch, values: &[&SampledValue], span_us: i64) -> Result<Vec<Variation>, Error> {
    let (shape, mut all) = (Shape::of(whole)?, vec![Variation { period_us: span_us / 10 * 9, ..Variation::default() }]);
    for parts in (1..=8).map(|halvings| 1_usize << halvings) {
        let mut variation = Variation { period_us: span_us / parts as i64, ..Variation::default() };
        if values.len() / parts < SIZE_MIN || variation.period_us < HOUR_US / 2 {
            break;
        }
        for part in values.chunks(values.len().div_ceil(parts)) {
            shape.add_variation(&Shape::of(&sketch(part.iter().copied(), 1, whole.distinct_pairs)?)?, &mut variation);
        }
        // Where parts have too few values to be compared, those twice as long still count.
        let longer = all[all.len() - 1];
        (variation.psi, variation.distance) = (variation.psi.max(longer.psi), variation.distance.max(longer.distance));
        all.push(variation);
    }
    Ok(all)
}
