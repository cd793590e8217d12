//! Exact sums and products of integers and doubles, as a mantissa times a power of two.
//!
//! A sum of doubles depends on the order of its terms, and a shard gets events in another order than a training set
//! does.

use granary_types::mutants::{Mutant, is_planted};
use num_bigint::{BigInt, Sign};

use crate::codec::{Malformed, Reader, put_bytes};

/// The exponent of the least double.
const EXPONENT_MIN: i32 = -1_074;

/// The number `mantissa * 2^exponent`. Sums of values of similar size need no allocation.
#[derive(Debug, Clone)]
pub(crate) enum Exact {
    Small { mantissa: i128, exponent: i32 },
    Large { mantissa: Box<BigInt>, exponent: i32 },
}

/// An integer or a finite double as `mantissa * 2^exponent`, with a mantissa of at most 2^63.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Term {
    mantissa: i128,
    exponent: i32,
}

impl Term {
    #[inline]
    pub(crate) fn of_integer(number: i64) -> Self {
        Self { mantissa: number.into(), exponent: 0 }
    }

    /// `number` must be finite.
    #[inline]
    pub(crate) fn of_double(number: f64) -> Self {
        let (biased, fraction) = ((number.to_bits() >> 52 & 0x7ff) as i32, number.to_bits() & ((1 << 52) - 1));
        let magnitude = fraction | u64::from(biased > 0) << 52;
        let zeros = magnitude.trailing_zeros() % u64::BITS;
        let mantissa = (magnitude >> zeros).cast_signed();
        let exponent = EXPONENT_MIN + (biased - 1).max(0) + zeros.cast_signed();
        Self { mantissa: if number < 0.0 { -mantissa } else { mantissa }.into(), exponent }
    }

    #[inline]
    pub(crate) fn negated(self) -> Self {
        Self { mantissa: -self.mantissa, ..self }
    }

    #[inline]
    pub(crate) fn times(self, other: Self) -> Exact {
        Exact::Small { mantissa: self.mantissa * other.mantissa, exponent: self.exponent + other.exponent }
    }
}

impl From<Term> for Exact {
    #[inline]
    fn from(Term { mantissa, exponent }: Term) -> Self {
        Self::Small { mantissa, exponent }
    }
}

impl Default for Exact {
    #[inline]
    fn default() -> Self {
        Self::of_integer(0)
    }
}

impl Exact {
    #[inline]
    pub(crate) fn of_integer(number: i64) -> Self {
        Term::of_integer(number).into()
    }

    fn of_double(number: f64) -> Self {
        Term::of_double(number).into()
    }

    fn of_large(mantissa: BigInt, exponent: i32) -> Self {
        match i128::try_from(&mantissa) {
            Ok(mantissa) => Self::Small { mantissa, exponent },
            Err(_) => Self::Large { mantissa: Box::new(mantissa), exponent },
        }
    }

    fn into_large(self) -> (BigInt, i32) {
        match self {
            Self::Small { mantissa, exponent } => (mantissa.into(), exponent),
            Self::Large { mantissa, exponent } => (*mantissa, exponent),
        }
    }

    /// As [`Self::add`], but faster in the usual case that the sum already has bits as low as those of the term.
    #[inline(always)]
    pub(crate) fn add_term(&mut self, term: Term) {
        if let Self::Small { mantissa, exponent } = self
            && let shift @ 0..64 = term.exponent - *exponent
            && let Some(sum) = mantissa.checked_add(term.mantissa << shift)
            && *mantissa != 0
            && !is_planted(Mutant::RoundsEachAddition)
        {
            *mantissa = sum;
        } else {
            self.add(&term.into());
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        match (&*self, other) {
            _ if is_planted(Mutant::RoundsEachAddition) => {
                *self = Self::of_double(self.to_double() + other.to_double())
            }
            (_, Self::Small { mantissa: 0, .. }) => {}
            (Self::Small { mantissa: 0, .. }, _) => *self = other.clone(),
            _ => match self.small_sum(other) {
                Some(sum) => *self = sum,
                None => self.add_large(other),
            },
        }
    }

    #[inline]
    fn small_sum(&self, other: &Self) -> Option<Self> {
        let (&Self::Small { mantissa: one, exponent: own }, &Self::Small { mantissa: other, exponent }) = (self, other)
        else {
            return None;
        };
        let (coarse, fine) = if own > exponent { (one, other) } else { (other, one) };
        let shift = own.abs_diff(exponent);
        let aligned = (shift < coarse.unsigned_abs().leading_zeros()).then(|| coarse << shift)?;
        Some(Self::Small { mantissa: aligned.checked_add(fine)?, exponent: own.min(exponent) })
    }

    #[cold]
    fn add_large(&mut self, other: &Self) {
        let ((one, own), (other, exponent)) = (std::mem::take(self).into_large(), other.clone().into_large());
        let least = own.min(exponent);
        *self = Self::of_large((one << (own - least)) + (other << (exponent - least)), least);
    }

    #[inline]
    pub(crate) fn times(&self, other: &Self) -> Self {
        if let (Self::Small { mantissa: one, exponent: own }, Self::Small { mantissa: other, exponent }) = (self, other)
            && let Some(mantissa) = one.checked_mul(*other)
        {
            return Self::Small { mantissa, exponent: own + exponent };
        }
        let ((one, own), (other, exponent)) = (self.clone().into_large(), other.clone().into_large());
        Self::of_large(one * other, own + exponent)
    }

    #[inline]
    pub(crate) fn negated(&self) -> Self {
        self.times(&Self::of_integer(-1))
    }

    /// A sum of integers, unless it overflows.
    pub(crate) fn to_integer(&self) -> Option<i64> {
        let Self::Small { mantissa, exponent: 0 } = self else { return None };
        i64::try_from(*mantissa).ok()
    }

    /// The nearest double, which may be infinite.
    pub(crate) fn to_double(&self) -> f64 {
        match self {
            Self::Small { mantissa, exponent } => round(*mantissa < 0, mantissa.unsigned_abs(), *exponent),
            Self::Large { .. } => self.clone().quotient(1),
        }
    }

    /// The double that is nearest to the quotient.
    pub(crate) fn quotient(self, divisor: u128) -> f64 {
        let (mantissa, exponent) = self.into_large();
        // Scaled so that the quotient has about 100 bits. Its last bit then only says whether there is a remainder.
        let shift = 100 + divisor.ilog2().cast_signed() - mantissa.bits() as i32;
        let dividend = mantissa.magnitude() << shift.max(0);
        let divisor = num_bigint::BigUint::from(divisor) << (-shift).max(0);
        let quotient = &dividend / &divisor;
        let bits = u128::try_from(&quotient).expect("the quotient has about 100 bits");
        round(mantissa.sign() == Sign::Minus, bits | u128::from(quotient * divisor != dividend), exponent - shift)
    }

    #[inline]
    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Self::Small { .. } => 0,
            Self::Large { mantissa, .. } => 2 * size_of::<BigInt>() + mantissa.bits() as usize / 8,
        }
    }

    /// Writes the exponent in two bytes, and the mantissa in as few bytes as its two's complement needs.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let (Self::Small { exponent, .. } | Self::Large { exponent, .. }) = self;
        out.extend_from_slice(&(*exponent as i16).to_le_bytes());
        match self {
            Self::Small { mantissa, .. } => {
                let sign_bits = mantissa.leading_zeros().max(mantissa.leading_ones());
                put_bytes(out, &mantissa.to_le_bytes()[..(i128::BITS - sign_bits) as usize / 8 + 1]);
            }
            Self::Large { mantissa, .. } => put_bytes(out, &mantissa.to_signed_bytes_le()),
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let (exponent, bytes) = (i16::from_le_bytes([reader.byte()?, reader.byte()?]).into(), reader.bytes()?);
        let mut small = [if *bytes.last().ok_or(Malformed)? < 0x80 { 0 } else { u8::MAX }; 16];
        let Some(low) = small.get_mut(..bytes.len()) else {
            return Ok(Self::of_large(BigInt::from_signed_bytes_le(bytes), exponent));
        };
        low.copy_from_slice(bytes);
        Ok(Self::Small { mantissa: i128::from_le_bytes(small), exponent })
    }
}

/// The double that is nearest to `magnitude * 2^exponent`, with ties to even.
fn round(is_negative: bool, magnitude: u128, exponent: i32) -> f64 {
    let Some(top) = magnitude.checked_ilog2() else { return 0.0 };
    // The exponent of the double's last bit.
    let last = (exponent + top.cast_signed() - 52).max(EXPONENT_MIN);
    let mantissa = match last - exponent {
        dropped @ ..=0 => magnitude << -dropped,
        dropped @ 1..128 => {
            let (kept, rest, half) = (magnitude >> dropped, magnitude & ((1 << dropped) - 1), 1 << (dropped - 1));
            kept + u128::from(rest > half || (rest == half && kept & 1 == 1))
        }
        _ => 0,
    };
    // The mantissa's leading bit, and a carry of the rounding, each raise the exponent by one.
    let bits = (u128::from(last.abs_diff(EXPONENT_MIN)) << 52) + mantissa;
    let number = f64::from_bits(bits.min(f64::INFINITY.to_bits().into()) as u64);
    if is_negative { -number } else { number }
}

#[cfg(test)]
mod tests {
    use proptest::num::f64::{NEGATIVE, NORMAL, POSITIVE, SUBNORMAL, ZERO};
    use proptest::prelude::*;

    use super::*;

    fn finite() -> impl Strategy<Value = f64> {
        prop_oneof![POSITIVE | NEGATIVE | NORMAL | SUBNORMAL | ZERO, -100.0..100.0, Just(f64::MAX)]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(20_000))]

        /// The processor rounds each of these operations once.
        #[test]
        fn single_operations_equal_those_of_the_processor(a in finite(), b in finite(), c in finite(), n in 1_u32..) {
            let mut result = Exact::of_double(a).times(&Exact::of_double(b));
            result.add(&Exact::of_double(c));
            let mut bytes = Vec::new();
            result.encode(&mut bytes);
            prop_assert_eq!(Exact::decode(&mut Reader(&bytes))?.to_double(), a.mul_add(b, c));
            prop_assert_eq!(Exact::of_double(a).quotient(n.into()), a / f64::from(n));
        }

        #[test]
        fn a_value_that_is_subtracted_again_leaves_no_trace(a in finite(), b in finite(), c in finite()) {
            let mut sum = Exact::default();
            [a, b, c, -b].into_iter().for_each(|term| sum.add_term(Term::of_double(term)));
            prop_assert_eq!(sum.to_double(), a + c);
        }
    }
}
