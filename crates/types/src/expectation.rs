//! Expectations: rules that the data of a feature group should satisfy.
//!
//! `docs/guides/data-quality.md` describes them for users.

use std::time::Duration;

use crate::{Error, FeatureOrdinal};

/// The most expectations of a group.
pub const EXPECTATION_COUNT_MAX: usize = 200;

/// The expectations of a feature group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Expectations {
    /// In the order in which they were given.
    pub list: Vec<Expectation>,
    /// When they were last set, in milliseconds since the Unix epoch.
    pub set_at_ms: u64,
}

/// A rule, and the text that it was parsed from.
#[derive(Debug, Clone, PartialEq)]
pub struct Expectation {
    /// As it was given.
    pub text: String,
    /// What is expected.
    pub rule: Rule,
}

// Its numbers are never NaN.
impl Eq for Expectation {}

/// What an expectation demands.
#[derive(Debug, Clone, PartialEq)]
pub enum Rule {
    /// Each put has such a value.
    Value {
        /// The feature.
        feature: FeatureOrdinal,
        /// What its value must be.
        condition: Condition,
        /// Whether a put that violates it is refused. Otherwise it is only counted.
        refuses: bool,
    },
    /// At most this share of the puts, from 0 to 1, has no value.
    NullShare(FeatureOrdinal, f64),
    /// At most this share of the values, from 0 to 1, are categories that were not seen before.
    NewCategoryShare(FeatureOrdinal, f64),
    /// The newest event time is at most this long ago.
    Freshness(Duration),
    /// So many percent of the online records have an event time that is at most this long ago.
    RecordAge(u8, Duration),
}

/// A condition on one value. As in SQL's `CHECK`, a null only violates `NotNull`.
#[derive(Debug, Clone, PartialEq)]
pub enum Condition {
    /// There is a value.
    NotNull,
    /// The Fractional or Float32 is within these bounds, which are included.
    Between(f64, f64),
    /// The same for an Integral, which a double cannot always hold.
    IntegerBetween(i128, i128),
    /// The text is one of these, which are sorted.
    OneOf(Vec<String>),
}

/// A value as conditions see it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Observed<'a> {
    /// No value.
    Null,
    /// An Integral.
    Integer(i64),
    /// A Fractional or a Float32.
    Number(f64),
    /// A String or a Json, or a Boolean as `true` or `false`.
    Text(&'a str),
    /// A value that is only known to exist: a Timestamp, Bytes, or a collection.
    Opaque,
}

impl Condition {
    /// Whether a value satisfies it.
    pub fn holds(&self, value: Observed<'_>) -> bool {
        match (self, value) {
            (Self::NotNull, Observed::Null) => false,
            (Self::Between(least, most), Observed::Number(number)) => (*least..=*most).contains(&number),
            (Self::IntegerBetween(least, most), Observed::Integer(number)) => (*least..=*most).contains(&number.into()),
            (Self::OneOf(texts), Observed::Text(text)) => texts.binary_search_by(|one| one.as_str().cmp(text)).is_ok(),
            _ => true,
        }
    }
}

impl Rule {
    /// The feature that it is about.
    pub fn feature(&self) -> Option<FeatureOrdinal> {
        match self {
            Self::Value { feature, .. } | Self::NullShare(feature, _) | Self::NewCategoryShare(feature, _) => {
                Some(*feature)
            }
            Self::Freshness(_) | Self::RecordAge(..) => None,
        }
    }
}

impl Expectations {
    /// The texts that [`Self::parse`] takes.
    pub fn texts(&self) -> Vec<String> {
        self.list.iter().map(|expectation| expectation.text.clone()).collect()
    }

    /// Checks a write against the expectations that refuse. `value_of` returns `None` for a feature that the write does
    /// not change.
    ///
    /// # Errors
    /// `Invalid`, with the first expectation that it violates.
    pub fn enforce<'a>(&self, value_of: impl Fn(FeatureOrdinal) -> Option<Observed<'a>>) -> Result<(), Error> {
        for Expectation { text, rule } in &self.list {
            if let Rule::Value { feature, condition, refuses: true } = rule
                && value_of(*feature).is_some_and(|value| !condition.holds(value))
            {
                return Err(Error::invalid(format!("the record violates the expectation `{text}`")));
            }
        }
        Ok(())
    }
}
