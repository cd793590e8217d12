//! Baselines: the statistics of what a training set took from a feature group, and how much they vary within it.

use arrow::array::{ArrayRef, UInt32Array};
use arrow::compute::take;
use bytes::Bytes;
use granary_proto::internal::{Baseline, BaselineFeature, FeatureSketch, Variation};
use granary_types::{EventTime, FeatureGroup, FeatureOrdinal};

use crate::anonymize::{Categories, anonymize};
use crate::drift::{SIZE_MIN, Shape};
use crate::sample::{Cell, draw, is_measured, observed, record_hashes, rows_max};
use crate::sketch::sketch;
use crate::{Error, HOUR_US};

/// Samples the rows of a training set while they are given out, in bounded memory.
#[derive(Debug)]
pub struct BaselineSampler {
    /// The index among the joined columns, and the ordinal.
    features: Vec<(usize, FeatureOrdinal)>,
    rows: Vec<SampledRow>,
    rows_seen: u64,
    /// One in this many rows is in the sample. It doubles whenever the sample is full.
    stride: u64,
    last_cut_off_us: i64,
}

#[derive(Debug)]
struct SampledRow {
    cut_off_us: i64,
    draw: u64,
    record: u64,
    cells: Vec<Cell>,
}

impl BaselineSampler {
    /// A sampler for these features of a group, which are joined in this order.
    pub fn new<'a>(group: &FeatureGroup, features: impl Iterator<Item = &'a str>) -> Self {
        let ordinals =
            features.enumerate().filter_map(|(index, name)| Some((index, group.schema.by_name(name)?.ordinal)));
        let features = ordinals.filter(|(_, ordinal)| is_measured(group, *ordinal)).collect();
        Self { features, rows: Vec::new(), rows_seen: 0, stride: 1, last_cut_off_us: i64::MIN }
    }

    /// Adds rows: their keys, their cut-offs and the joined columns.
    ///
    /// # Errors
    /// [`Error::Table`] for keys that have no text.
    pub fn push(&mut self, keys: &ArrayRef, cut_offs: &[Option<EventTime>], columns: &[ArrayRef]) -> Result<(), Error> {
        let first = self.rows_seen;
        self.rows_seen += cut_offs.len() as u64;
        self.last_cut_off_us = cut_offs.iter().flatten().map(|time| time.micros()).fold(self.last_cut_off_us, i64::max);
        let drawn =
            (0_u32..).zip(cut_offs).filter_map(|(row, time)| Some((row, (*time)?, draw(0, first + u64::from(row)))));
        let drawn: Vec<_> = drawn.filter(|(.., draw)| draw.is_multiple_of(self.stride)).collect();
        let records = record_hashes(&take(keys, &drawn.iter().map(|(row, ..)| *row).collect::<UInt32Array>(), None)?)?;
        for ((row, cut_off, draw), record) in drawn.into_iter().zip(records) {
            if !draw.is_multiple_of(self.stride) {
                continue;
            }
            let cells =
                self.features.iter().map(|(index, _)| Cell::of(observed(&columns[*index], row as usize))).collect();
            self.rows.push(SampledRow { cut_off_us: cut_off.micros(), draw, record, cells });
            if self.rows.len() > rows_max(self.features.len()) {
                self.stride *= 2;
                self.rows.retain(|row| row.draw.is_multiple_of(self.stride));
            }
        }
        Ok(())
    }

    /// The baseline, without its name and time. Takes up to about a second.
    ///
    /// # Errors
    /// None that can happen.
    pub fn finish(mut self) -> Result<Baseline, Error> {
        self.rows.sort_unstable_by_key(|row| (row.cut_off_us, row.draw));
        let records: Vec<u64> = self.rows.iter().map(|row| row.record).collect();
        // Without the outer cut-offs, one of which may be far from all others.
        let at = |percent: usize| self.rows.get(self.rows.len() * percent / 100).map_or(0, |row| row.cut_off_us);
        let (span_us, mut features) = ((at(95) - at(5)) / 9 * 10, Vec::new());
        for (index, (_, ordinal)) in self.features.iter().enumerate() {
            // Without hashes, because a baseline is not computed again after an erasure.
            let mut cells: Vec<Cell> = self.rows.iter().map(|row| row.cells[index].clone()).collect();
            let pairs = anonymize(&records, &mut cells, &Categories::new());
            cells.iter_mut().for_each(|cell| cell.hash = None);
            let sketch = FeatureSketch { distinct: Bytes::new(), ..sketch(cells.iter(), self.stride, pairs)? };
            let variations = variations(&sketch, &cells, span_us)?;
            features.push(BaselineFeature { ordinal: ordinal.0.into(), sketch: Some(sketch), variations });
        }
        Ok(Baseline { last_cut_off_us: self.last_cut_off_us, rows: self.rows_seen, features, ..Baseline::default() })
    }
}

/// How much the halves of a training set differ from the whole, and its quarters, and so on. `cells` are in the order of
/// their cut-offs.
fn variations(whole: &FeatureSketch, cells: &[Cell], span_us: i64) -> Result<Vec<Variation>, Error> {
    let (shape, mut all) = (Shape::of(whole)?, vec![Variation { period_us: span_us / 10 * 9, ..Variation::default() }]);
    for parts in (1..=8).map(|halvings| 1_usize << halvings) {
        let mut variation = Variation { period_us: span_us / parts as i64, ..Variation::default() };
        if cells.len() / parts < SIZE_MIN || variation.period_us < HOUR_US / 2 {
            break;
        }
        for part in cells.chunks(cells.len().div_ceil(parts)) {
            shape.add_variation(&Shape::of(&sketch(part.iter(), 1, whole.distinct_pairs)?)?, &mut variation);
        }
        // Where parts have too few values to be compared, those twice as long still count.
        let longer = all[all.len() - 1];
        (variation.psi, variation.distance) = (variation.psi.max(longer.psi), variation.distance.max(longer.distance));
        all.push(variation);
    }
    Ok(all)
}
