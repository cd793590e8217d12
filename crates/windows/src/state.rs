//! Partial aggregates. Adding and merging are commutative and associative, without any rounding.

use granary_types::computed::Function;
use granary_types::{FeatureType, FeatureValue, Packed, Scalar};

use crate::codec::{Malformed, Reader, put_varint};
use crate::distinct::{Distinct, REGISTERS};
use crate::event::{Datum, EventOrder, TEXT_BYTES_MAX, ValueCursor, double_of};
use crate::exact::{Exact, Term};

/// A function with the value of an event that it aggregates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Measure {
    pub(crate) function: Function,
    /// The index among the values of an event.
    pub(crate) value: usize,
    pub(crate) kind: FeatureType,
}

/// The partial aggregate of one [`Measure`].
#[derive(Debug, Clone)]
pub(crate) enum State {
    Count(i64),
    Sum(i64, Exact),
    /// The count, the sum, and the sum of squares.
    Moments(i64, Box<[Exact; 2]>),
    Extreme(Option<i64>),
    /// Ascending.
    Last(Vec<Kept>),
    Distinct(Distinct),
}

/// A value of `last`.
#[derive(Debug, Clone)]
pub(crate) struct Kept {
    order: EventOrder,
    word: Option<i64>,
    bytes: Option<Box<[u8]>>,
}

impl Kept {
    fn datum(&self) -> Datum<'_> {
        self.word.map(Datum::Word).or(self.bytes.as_deref().map(Datum::Bytes)).unwrap_or(Datum::Omitted)
    }
}

impl Measure {
    /// The same measure for all functions that have the same state.
    pub(crate) fn shared(self) -> Self {
        match self.function {
            Function::Avg => Self { function: Function::Sum, ..self },
            Function::Stddev => Self { function: Function::Variance, ..self },
            _ => self,
        }
    }

    /// The state without events.
    pub(crate) fn empty(self) -> State {
        match self.function {
            Function::Count => State::Count(0),
            Function::Sum | Function::Avg => State::Sum(0, Exact::default()),
            Function::Variance | Function::Stddev => State::Moments(0, Box::default()),
            Function::Min | Function::Max => State::Extreme(None),
            Function::Last(_) => State::Last(Vec::new()),
            Function::ApproxDistinct => State::Distinct(Distinct::Exact(Vec::new())),
        }
    }

    #[inline]
    pub(crate) fn term(self, word: i64) -> Term {
        if self.kind == FeatureType::Integral { Term::of_integer(word) } else { Term::of_double(double_of(word)) }
    }

    #[inline(always)]
    pub(crate) fn add(self, state: &mut State, order: EventOrder, datum: Datum<'_>) {
        match (state, datum) {
            (_, Datum::Null) => {}
            (State::Count(count), _) => *count += 1,
            (State::Last(kept), _) => self.keep(kept, order, datum),
            (State::Sum(count, sum), Datum::Word(word)) => {
                *count += 1;
                sum.add_term(self.term(word));
            }
            (State::Moments(count, sums), Datum::Word(word)) => {
                let term = self.term(word);
                *count += 1;
                sums[0].add_term(term);
                sums[1].add(&term.times(term));
            }
            (State::Extreme(extreme), Datum::Word(word)) => self.extend(extreme, word),
            (State::Distinct(set), Datum::Word(hash)) => set.add(hash),
            (_, Datum::Omitted | Datum::Bytes(_)) => debug_assert!(false, "{self:?} takes only words"),
        }
    }

    /// Adds the measure's value of each event. Counts and sums have loops of their own, which are faster.
    #[inline]
    pub(crate) fn add_all<'a, 'b: 'a>(
        self,
        state: &mut State,
        events: impl Iterator<Item = (&'a EventOrder, &'a mut ValueCursor<'b>)>,
    ) -> Result<(), Malformed> {
        match state {
            State::Count(count) => {
                for (_, values) in events {
                    *count += i64::from(!matches!(values.seek(self.value)?, Datum::Null));
                }
            }
            State::Sum(count, sum) => {
                for (_, values) in events {
                    if let Datum::Word(word) = values.seek(self.value)? {
                        *count += 1;
                        sum.add_term(self.term(word));
                    }
                }
            }
            _ => {
                for (order, values) in events {
                    self.add(state, *order, values.seek(self.value)?);
                }
            }
        }
        Ok(())
    }

    #[inline]
    fn extend(self, extreme: &mut Option<i64>, word: i64) {
        let old = extreme.unwrap_or(word);
        *extreme = Some(if self.function == Function::Min { old.min(word) } else { old.max(word) });
    }

    fn kept_max(self) -> usize {
        if let Function::Last(Some(count)) = self.function { count.into() } else { 1 }
    }

    fn keep(self, kept: &mut Vec<Kept>, order: EventOrder, datum: Datum<'_>) {
        if kept.len() == self.kept_max() {
            if order < kept[0].order {
                return;
            }
            kept.remove(0);
        }
        let word = if let Datum::Word(word) = datum { Some(word) } else { None };
        let bytes = if let Datum::Bytes(bytes) = datum { Some(bytes.into()) } else { None };
        kept.reserve_exact(1);
        kept.insert(kept.partition_point(|other| other.order < order), Kept { order, word, bytes });
    }

    /// Merges two states of a function that cannot be subtracted.
    pub(crate) fn merge(self, state: &mut State, other: &State) {
        match (state, other) {
            (State::Extreme(own), State::Extreme(other)) => other.iter().for_each(|word| self.extend(own, *word)),
            (State::Last(own), State::Last(other)) => other.iter().for_each(|it| self.keep(own, it.order, it.datum())),
            (State::Distinct(own), State::Distinct(other)) => own.merge(other),
            _ => unreachable!("counts and sums are kept as differences"),
        }
    }

    /// Merges what [`State::encode`] has written.
    pub(crate) fn merge_encoded(self, state: &mut State, bytes: &[u8]) -> Result<(), Malformed> {
        let reader = &mut Reader(bytes);
        if let State::Count(count) | State::Sum(count, _) | State::Moments(count, _) = state {
            *count = count.checked_add_unsigned(reader.varint()?).ok_or(Malformed)?;
        }
        match state {
            State::Count(_) => {}
            State::Sum(_, sum) => sum.add(&Exact::decode(reader)?),
            State::Moments(_, sums) => {
                for sum in sums.iter_mut() {
                    sum.add(&Exact::decode(reader)?);
                }
            }
            State::Extreme(_) if bytes.is_empty() => {}
            State::Extreme(extreme) => self.extend(extreme, reader.word()?),
            State::Last(kept) => {
                while !reader.0.is_empty() {
                    self.keep(kept, EventOrder::decode(reader)?, Datum::decode(reader)?);
                }
            }
            State::Distinct(set) => set.merge_encoded(reader)?,
        }
        Ok(())
    }

    /// The value of the feature. `None` is null, also for a number that overflows.
    #[inline]
    pub(crate) fn finish(self, state: &State) -> Option<FeatureValue> {
        let scalar = match (state, self.function) {
            (State::Count(count), _) => Scalar::Integral(*count),
            (State::Distinct(set), _) => Scalar::Integral(set.count()),
            (State::Sum(count, sum), Function::Avg) => Scalar::Fractional(sum.to_double() / *count as f64),
            (State::Sum(_, sum), _) if self.kind == FeatureType::Integral => Scalar::Integral(sum.to_integer()?),
            (State::Sum(_, sum), _) => Scalar::Fractional(sum.to_double()),
            (State::Moments(count, sums), Function::Stddev) => Scalar::Fractional(variance(*count, sums)?.sqrt()),
            (State::Moments(count, sums), _) => Scalar::Fractional(variance(*count, sums)?),
            (State::Extreme(word), _) => Datum::Word((*word)?).to_scalar(self.kind)?,
            (State::Last(kept), Function::Last(None)) => kept.last()?.datum().to_scalar(self.kind)?,
            (State::Last(kept), _) => {
                let elements = kept.iter().map(|kept| kept.datum().to_scalar(self.kind)).collect::<Option<Vec<_>>>()?;
                return (!elements.is_empty()).then(|| Packed::collection(self.kind, elements).into());
            }
        };
        scalar.is_valid().then(|| scalar.into())
    }

    /// The most bytes of the measure's value in an event.
    pub(crate) fn value_bytes_max(self) -> usize {
        match (self.function, self.kind) {
            (Function::Count, _) => 1,
            (Function::Last(_), FeatureType::String | FeatureType::Bytes) => 3 + TEXT_BYTES_MAX,
            _ => 9,
        }
    }

    /// The size of a full state, for sums of numbers that are within 20 orders of magnitude.
    pub(crate) fn full_state_bytes(self) -> usize {
        match self.empty() {
            State::Count(_) => 5,
            State::Extreme(_) => 9,
            State::Sum(..) => 27,
            State::Moments(..) => 64,
            State::Last(_) => 2 + self.kept_max() * (size_of::<EventOrder>() + self.value_bytes_max()),
            State::Distinct(_) => 3 + REGISTERS,
        }
    }
}

impl State {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        if let Self::Count(count) | Self::Sum(count, _) | Self::Moments(count, _) = self {
            put_varint(out, count.cast_unsigned());
        }
        match self {
            Self::Count(_) => {}
            Self::Sum(_, sum) => sum.encode(out),
            Self::Moments(_, sums) => sums.iter().for_each(|sum| sum.encode(out)),
            Self::Extreme(word) => out.extend(word.iter().flat_map(|word| word.to_le_bytes())),
            Self::Last(kept) => {
                for kept in kept {
                    kept.order.encode(out);
                    kept.datum().encode(out);
                }
            }
            Self::Distinct(set) => set.encode(out),
        }
    }

    /// The memory of the values that `last` and `approx_distinct` keep.
    #[inline]
    pub(crate) fn kept_bytes(&self) -> usize {
        match self {
            Self::Last(kept) => {
                kept.iter().map(|it| size_of::<Kept>() + it.bytes.as_ref().map_or(0, |it| it.len())).sum()
            }
            Self::Distinct(set) => set.heap_bytes(),
            _ => 0,
        }
    }
}

/// `(n * sum(x^2) - sum(x)^2) / (n * (n - 1))`, which loses no digits in exact arithmetic.
fn variance(count: i64, [sum, squares]: &[Exact; 2]) -> Option<f64> {
    let size = u128::try_from(count).ok().filter(|size| *size > 1)?;
    let mut spread = squares.times(&Exact::of_integer(count));
    spread.add(&sum.times(&sum.negated()));
    Some(spread.quotient(size * (size - 1)))
}
