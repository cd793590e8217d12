//! Counts distinct hashes: exactly up to 128, and then with HyperLogLog (1,024 registers, a standard error of 3.3 %).
//!
//! The count depends only on the set of hashes. The estimator is that of Otmar Ertl, "New cardinality estimation
//! algorithms for HyperLogLog sketches" (2017). It needs no logarithm, so every platform computes the same bits.

use crate::codec::{Malformed, Reader, put_word};

const EXACT_MAX: usize = 128;
const INDEX_BITS: u32 = 10;
pub(crate) const REGISTERS: usize = 1 << INDEX_BITS;

/// The first byte of an encoded sketch. An exact set begins with its size.
const SKETCH: u8 = u8::MAX;

/// A set of hashes.
#[derive(Debug, Clone)]
pub(crate) enum Distinct {
    /// Ascending.
    Exact(Vec<i64>),
    Sketch(Box<[u8; REGISTERS]>),
}

impl Distinct {
    pub(crate) fn add(&mut self, hash: i64) {
        match self {
            Self::Exact(hashes) => match hashes.binary_search(&hash) {
                Ok(_) => {}
                Err(at) if hashes.len() < EXACT_MAX => hashes.insert(at, hash),
                Err(_) => raise(self.registers(), hash),
            },
            Self::Sketch(registers) => raise(registers, hash),
        }
    }

    /// Converts the set to a sketch.
    fn registers(&mut self) -> &mut [u8; REGISTERS] {
        if let Self::Exact(hashes) = self {
            let mut registers = Box::new([0; REGISTERS]);
            hashes.iter().for_each(|hash| raise(&mut registers, *hash));
            *self = Self::Sketch(registers);
        }
        let Self::Sketch(registers) = self else { unreachable!("the set was converted") };
        registers
    }

    fn merge_registers(&mut self, others: &[u8]) {
        self.registers().iter_mut().zip(others).for_each(|(own, other)| *own = *other.max(own));
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        match other {
            Self::Exact(hashes) => hashes.iter().for_each(|hash| self.add(*hash)),
            Self::Sketch(registers) => self.merge_registers(&registers[..]),
        }
    }

    pub(crate) fn merge_encoded(&mut self, reader: &mut Reader<'_>) -> Result<(), Malformed> {
        match reader.byte()? {
            SKETCH => reader.take(REGISTERS).map(|registers| self.merge_registers(registers)),
            count => (0..count).try_for_each(|_| reader.word().map(|hash| self.add(hash))),
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Exact(hashes) => {
                out.push(hashes.len() as u8);
                hashes.iter().for_each(|hash| put_word(out, *hash));
            }
            Self::Sketch(registers) => {
                out.push(SKETCH);
                out.extend_from_slice(&registers[..]);
            }
        }
    }

    pub(crate) fn count(&self) -> i64 {
        match self {
            Self::Exact(hashes) => hashes.len() as i64,
            Self::Sketch(registers) => (estimate(registers).round() as i64).max(EXACT_MAX as i64 + 1),
        }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Self::Exact(hashes) => hashes.capacity() * size_of::<i64>(),
            Self::Sketch(_) => REGISTERS,
        }
    }
}

fn raise(registers: &mut [u8; REGISTERS], hash: i64) {
    let register = &mut registers[(hash.cast_unsigned() >> (u64::BITS - INDEX_BITS)) as usize];
    *register = (*register).max(hash.trailing_zeros().min(u64::BITS - INDEX_BITS) as u8 + 1);
}

/// Leaves out the paper's correction for full registers, which would take about 2^60 values.
fn estimate(registers: &[u8; REGISTERS]) -> f64 {
    let (mut histogram, size) = ([0_u32; 64], REGISTERS as f64);
    registers.iter().for_each(|rank| histogram[usize::from(rank % 64)] += 1);
    let used = histogram[1..].iter().rev().fold(0.0, |sum, count| (sum + f64::from(*count)) / 2.0);
    // The paper's series sigma. After 20 squarings, its terms are zero.
    let mut power = f64::from(histogram[0]) / size;
    let mut empty = power;
    for step in 0..20 {
        power *= power;
        empty += power * f64::from(1 << step);
    }
    size * size / (2.0 * std::f64::consts::LN_2 * (used + size * empty))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_is_exact_up_to_128_and_then_has_the_stated_error() {
        for (size, error_max) in [(128, 0.0), (129, 0.04), (1_000, 0.04), (3_000, 0.04), (50_000, 0.04)] {
            let squared_error = |seed| {
                let mut set = Distinct::Exact(Vec::new());
                (0..size).for_each(|value: i64| {
                    set.add(xxhash_rust::xxh3::xxh3_64_with_seed(&value.to_le_bytes(), seed).cast_signed())
                });
                (set.count() as f64 / size as f64 - 1.0).powi(2)
            };
            let error = ((0..100).map(squared_error).sum::<f64>() / 100.0).sqrt();
            assert!(error <= error_max, "{error} for {size} values");
        }
    }
}
