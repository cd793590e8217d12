//! The definitions of computed features: typed SQL expressions, and the aggregates of window views
//! (`docs/guides/computed-features.md`).

use crate::{CollectionType, Error, FeatureGroupId, FeatureOrdinal, FeatureType};

/// The name of a view's event time feature, whose value is the cut-off of a read.
pub const COMPUTED_AT: &str = "computed_at";

/// The table of a feature service's request inputs, as in `request.amount`.
pub const REQUEST: &str = "request";

/// The request input that every feature service has: the cut-off.
pub const REQUEST_TIME: &str = "time";

/// The shortest and the longest window, in seconds.
pub const WINDOW_SECONDS: std::ops::RangeInclusive<u32> = 60..=90 * 86_400;

/// The greatest `n` of `last(x, n)`.
pub const LAST_COUNT_MAX: u8 = 32;

/// The most aggregates of a view.
pub const AGGREGATE_COUNT_MAX: usize = 500;

/// The place of a feature group among the versions of a view, which all have the view's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ViewVersion {
    /// 1 for the first version, and then one more than the newest.
    pub number: u32,
    /// Whether the version has had its backfill or its first runs. That is never taken back.
    pub is_ready: bool,
    /// Whether the view's name means this version: the newest that is ready, or the newest while none is ready.
    pub is_current: bool,
}

/// The name in a [reference](crate::FeatureGroup::reference): `cards` for both `cards` and `cards@2`.
pub fn without_version(reference: &str) -> &str {
    reference.split_once('@').map_or(reference, |(name, _)| name)
}

/// A scalar SQL expression whose names and type were checked.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Expression {
    /// The text, such as `request.amount / cards.mean_30d`.
    pub sql: String,
    /// The values that the text names, each once.
    pub variables: Vec<Variable>,
    /// The type of the result, or of its elements.
    pub kind: FeatureType,
    /// Set if the result is a collection.
    pub collection: Option<CollectionType>,
}

/// A feature or a request input that an expression reads.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Variable {
    /// The name of a feature group, a role, or [`REQUEST`].
    pub table: String,
    /// The name of the feature or of the input.
    pub name: String,
    /// The ordinal of the feature in its group.
    pub ordinal: FeatureOrdinal,
    /// The type of the value, or of its elements.
    pub kind: FeatureType,
    /// Set for a collection.
    pub collection: Option<CollectionType>,
}

/// What makes a feature group a window view. The group's first features are the keys, and the aggregates follow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WindowView {
    /// The statement that has created the view.
    pub sql: String,
    /// The feature group whose events are aggregated.
    pub source: FeatureGroupId,
    /// The name of the source.
    pub source_name: String,
    /// The parts of an event's entity. An event with a null part belongs to no entity.
    pub keys: Vec<Expression>,
    /// The values that are aggregated. A filter is part of its argument, which is null for the other events.
    pub arguments: Vec<Expression>,
    /// One for each computed feature.
    pub aggregates: Vec<Aggregate>,
}

/// One feature of a window view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Aggregate {
    /// What is computed.
    pub function: Function,
    /// An index into [`WindowView::arguments`].
    pub argument: usize,
    /// The length of the window.
    pub window_seconds: u32,
}

/// An aggregate function. All functions skip nulls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Function {
    /// The number of values.
    Count,
    /// The exact sum, rounded once.
    Sum,
    /// The rounded sum divided by the count.
    Avg,
    /// The least value.
    Min,
    /// The greatest value.
    Max,
    /// The exact variance of a sample, rounded once.
    Variance,
    /// The square root of the variance.
    Stddev,
    /// The newest value, or with a count a list of the newest values, the oldest first.
    Last(Option<u8>),
    /// The number of distinct values: exact up to 128, and then an estimate.
    ApproxDistinct,
}

impl Function {
    /// One of each function.
    pub const ALL: [Self; 9] = [
        Self::Count,
        Self::Sum,
        Self::Avg,
        Self::Min,
        Self::Max,
        Self::Variance,
        Self::Stddev,
        Self::Last(None),
        Self::ApproxDistinct,
    ];

    /// The name in SQL.
    pub fn name(self) -> &'static str {
        match self {
            Self::Count => "count",
            Self::Sum => "sum",
            Self::Avg => "avg",
            Self::Min => "min",
            Self::Max => "max",
            Self::Variance => "variance",
            Self::Stddev => "stddev",
            Self::Last(_) => "last",
            Self::ApproxDistinct => "approx_distinct",
        }
    }

    /// The function with a [`Self::name`], without regard to case.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|function| function.name().eq_ignore_ascii_case(name))
    }

    /// The type of the function's result.
    ///
    /// # Errors
    /// `Invalid` if the function does not take the argument's type.
    pub fn result_type(self, argument: &Expression) -> Result<(FeatureType, Option<CollectionType>), Error> {
        let kind = argument.kind;
        let wanted = match self {
            _ if argument.collection.is_some() => "a single value, such as an element or the length of a list",
            Self::Count | Self::ApproxDistinct => return Ok((FeatureType::Integral, None)),
            Self::Last(count) => return Ok((kind, count.map(|_| CollectionType::List))),
            Self::Min | Self::Max if kind.is_number() || kind == FeatureType::Timestamp => return Ok((kind, None)),
            Self::Min | Self::Max => "a number or a timestamp, so convert the argument with CAST",
            Self::Sum if kind == FeatureType::Integral => return Ok((kind, None)),
            _ if kind.is_number() => return Ok((FeatureType::Fractional, None)),
            _ => "a number, so convert the argument with CAST",
        };
        let given = crate::feature_type::type_name(kind, argument.collection);
        Err(Error::invalid(format!("the argument is of type {given}, but {} takes {wanted}", self.name())))
    }
}

impl WindowView {
    /// The keys, and then the arguments.
    pub fn expressions(&self) -> impl Iterator<Item = &Expression> {
        self.keys.iter().chain(&self.arguments)
    }

    /// The features of the source that the view reads, some of them several times.
    pub fn variables(&self) -> impl Iterator<Item = &Variable> {
        self.expressions().flat_map(|expression| &expression.variables)
    }

    /// The ordinal of the feature of an aggregate.
    pub fn ordinal_of(&self, aggregate: usize) -> FeatureOrdinal {
        FeatureOrdinal((self.keys.len() + aggregate) as u16)
    }

    /// The index of the aggregate that a feature of the view holds; `None` for the keys and the time.
    pub fn aggregate_of(&self, feature: FeatureOrdinal) -> Option<usize> {
        usize::from(feature.0).checked_sub(self.keys.len()).filter(|index| *index < self.aggregates.len())
    }

    /// Checks the limits, and that each aggregate fits its argument.
    ///
    /// # Errors
    /// `Invalid`.
    pub fn check(&self) -> Result<(), Error> {
        let count = self.aggregates.len();
        if self.keys.is_empty() || !(1..=AGGREGATE_COUNT_MAX).contains(&count) {
            return Err(Error::invalid(format!(
                "a view has a key and 1 to {AGGREGATE_COUNT_MAX} aggregates: count={count}"
            )));
        }
        for aggregate @ Aggregate { function, argument, window_seconds } in &self.aggregates {
            let has_wrong_count =
                matches!(function, Function::Last(Some(count)) if !(1..=LAST_COUNT_MAX).contains(count));
            let argument =
                self.arguments.get(*argument).filter(|_| WINDOW_SECONDS.contains(window_seconds) && !has_wrong_count);
            function.result_type(argument.ok_or_else(|| Error::invalid(format!("{aggregate:?} is out of range")))?)?;
        }
        Ok(())
    }
}
