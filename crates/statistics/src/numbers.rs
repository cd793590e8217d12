//! The numbers of a sketch: each with its count while there are few distinct ones, and otherwise a KLL sketch.
//!
//! Integers and doubles are both kept as keys of 64 bits with the same order, so no number is rounded. Either way, each
//! quantile is one of the numbers.

use datasketches::common::SearchCriteria;
use datasketches::kll::KllSketch;
use granary_proto::internal::FeatureSketch;

use crate::Error;

/// The most distinct numbers that are counted exactly.
const COUNTED_MAX: usize = 1_024;
/// The error of a rank is at most 1.3 %.
const KLL_K: u16 = 200;

/// The key of a finite double.
pub(crate) fn key_of(number: f64) -> i64 {
    flip_negative(number.to_bits().cast_signed())
}

/// The number of a key of this sketch, as the nearest double.
pub(crate) fn number_of(sketch: &FeatureSketch, key: i64) -> f64 {
    if sketch.has_integers { key as f64 } else { f64::from_bits(flip_negative(key).cast_unsigned()) }
}

/// Reverses the order of the bits of negative doubles, as [`f64::total_cmp`] does.
fn flip_negative(bits: i64) -> i64 {
    if bits < 0 { bits ^ i64::MAX } else { bits }
}

/// Sets the numbers of `sketch` to keys with their counts, in any order, and those of serialized KLL sketches.
pub(crate) fn set(sketch: &mut FeatureSketch, mut counted: Vec<(i64, u64)>, sketched: &[&[u8]]) -> Result<(), Error> {
    counted.sort_unstable();
    counted.dedup_by(|next, first| {
        first.1 += if next.0 == first.0 { next.1 } else { 0 };
        next.0 == first.0
    });
    if sketched.is_empty() && counted.len() <= COUNTED_MAX {
        (sketch.keys, sketch.counts) = counted.into_iter().unzip();
        return Ok(());
    }
    // Doubling the whole sketch for each bit of the counts is much faster than a weight in each update.
    let (mut all, bits) = (KllSketch::new(KLL_K)?, counted.iter().fold(0, |bits, (_, count)| bits | count));
    for bit in (0..u64::BITS - bits.leading_zeros()).rev() {
        all.merge(&all.clone());
        counted.iter().filter(|(_, count)| count >> bit & 1 == 1).for_each(|(key, _)| all.update(*key));
    }
    for bytes in sketched {
        all.merge(&KllSketch::deserialize(bytes)?);
    }
    sketch.quantiles = all.serialize().into();
    Ok(())
}

/// For each ascending rank from 0 to 1, the least key that at least this share of the keys is not above. Those of 0 and
/// 1 are always exact. Empty without numbers.
pub(crate) fn quantile_keys(sketch: &FeatureSketch, ranks: &[f64]) -> Result<Vec<i64>, Error> {
    if !sketch.quantiles.is_empty() {
        let all = KllSketch::<i64>::deserialize(&sketch.quantiles)?;
        let keys = ranks.iter().zip(all.quantiles(ranks, SearchCriteria::Inclusive)?.into_iter().flatten());
        let with_ends = |(rank, key): (&f64, i64)| match rank {
            0.0 => all.min_item().map_or(key, |least| *least),
            1.0 => all.max_item().map_or(key, |most| *most),
            _ => key,
        };
        return Ok(keys.map(with_ends).collect());
    }
    let add = |sum: &mut u64, count: &u64| {
        *sum += count;
        Some(*sum)
    };
    let up_to: Vec<u64> = sketch.counts.iter().scan(0, add).collect();
    let total = up_to.last().copied().unwrap_or(0);
    // In integers, because 0.55 times 100 is more than 55 in doubles.
    let wanted = |rank: &f64| (((rank * 1e9).round() as u128) * u128::from(total)).div_ceil(1_000_000_000);
    let key = |wanted: u128| sketch.keys.get(up_to.partition_point(|rows| u128::from(*rows) < wanted)).copied();
    Ok(ranks.iter().map(wanted).filter_map(key).collect())
}

/// Like [`quantile_keys`], as doubles.
pub(crate) fn quantiles(sketch: &FeatureSketch, ranks: &[f64]) -> Result<Vec<f64>, Error> {
    Ok(quantile_keys(sketch, ranks)?.into_iter().map(|key| number_of(sketch, key)).collect())
}
