//! Estimates the steps of the functions whose time grows with the product of the sizes of two arguments.
//!
//! The limit is fixed and applies to each row, so queries, feature services and views refuse the same rows.

use arrow::array::{Array, ArrayRef};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use datafusion::error::Result;
use datafusion::logical_expr::Expr;

use super::estimates::{at, text};
use super::sizes::{element_count, row_bytes};

/// The most steps of a call for one row. A step is about one comparison of two bytes.
pub(super) const STEPS_MAX: usize = 100_000_000;
/// The steps of an edit distance for each pair of bytes.
const EDIT_STEPS: usize = 25;
/// The steps that compile one byte of a pattern.
const COMPILE_STEPS: usize = 1_000;
/// The steps that compile a class of many characters, if the pattern ignores case.
const WIDE_CLASS_STEPS: usize = 1_000_000;
/// A search for a constant up to this size counts as linear.
const SHORT_PATTERN_BYTES: usize = 64;

/// How the time of a function grows with its first two arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Cost {
    EditDistance,
    /// Each element of a list is compared with each element of another list.
    ElementPairs,
    /// Each position of a text is compared with another text.
    Search,
    Like,
    FirstMatch,
    AllMatches,
}

impl Cost {
    /// The cost of a call in either dialect; `None` if its time is about linear.
    pub(super) fn of(function: &str, arguments: &[Expr]) -> Option<Self> {
        let cost = match function {
            "levenshtein" | "levenshtein_distance" => Self::EditDistance,
            "array_has_all" | "array_has_any" | "arrays_overlap" => Self::ElementPairs,
            "strpos" | "btrim" | "ltrim" | "rtrim" => Self::Search,
            "granary_like" => Self::Like,
            "granary_regexp" | "regexp_like" | "regexp_match" | "regexp_extract" => Self::FirstMatch,
            "regexp_replace" | "regexp_count" | "regexp_instr" | "regexp_extract_all" => Self::AllMatches,
            _ => return None,
        };
        (!cost.is_linear_for(arguments.get(1)?)).then_some(cost)
    }

    /// Calls with short constant patterns stay as they are, so that the optimizer can use them to skip files.
    pub(super) fn is_linear_for(self, pattern: &Expr) -> bool {
        let Expr::Literal(value, _) = pattern else { return false };
        let Some(pattern) = value.try_as_str().flatten() else { return value.is_null() };
        match self {
            Self::EditDistance | Self::ElementPairs => false,
            Self::Search | Self::Like => pattern.len() <= SHORT_PATTERN_BYTES,
            Self::AllMatches if may_rescan(pattern) => false,
            Self::FirstMatch | Self::AllMatches => expanded_size(pattern) <= SHORT_PATTERN_BYTES,
        }
    }

    /// The steps for each row. An argument has `rows` values, or one value for all rows.
    pub(super) fn steps(self, arguments: &[ArrayRef], rows: usize) -> Result<Vec<usize>> {
        let unpack = |argument: &ArrayRef| match argument.data_type() {
            DataType::Dictionary(_, values) => cast(argument, values),
            DataType::RunEndEncoded(_, values) => cast(argument, values.data_type()),
            _ => Ok(ArrayRef::clone(argument)),
        };
        let (left, right) = (unpack(&arguments[0])?, unpack(&arguments[1])?);
        let steps = |row| {
            let (search, compile) = (self.steps_of_row(&left, &right, row), self.steps_of_classes(&right, row));
            // A constant pattern is compiled once, but is refused as the pattern of a column would be.
            let all = search.saturating_add(compile);
            if row > 0 && right.len() == 1 && all <= STEPS_MAX { search } else { all }
        };
        Ok((0..rows).map(steps).collect())
    }

    fn steps_of_classes(self, patterns: &ArrayRef, row: usize) -> usize {
        let pattern = text(patterns, row).filter(|_| matches!(self, Self::FirstMatch | Self::AllMatches));
        pattern.map_or(0, wide_classes) * WIDE_CLASS_STEPS
    }

    fn steps_of_row(self, left: &ArrayRef, right: &ArrayRef, row: usize) -> usize {
        if left.is_null(at(left, row)) || right.is_null(at(right, row)) {
            return 0;
        }
        let size = |it: &ArrayRef| text(it, row).map_or_else(|| row_bytes(it.as_ref(), at(it, row)), str::len);
        let elements = |it: &ArrayRef| element_count(it.as_ref(), at(it, row)..at(it, row) + 1, 1);
        let (first, second, pattern) = (size(left), size(right), text(right, row).unwrap_or_default());
        let one_search = || (first + COMPILE_STEPS).saturating_mul(expanded_size(pattern));
        match self {
            Self::EditDistance => first.saturating_mul(second).saturating_mul(EDIT_STEPS),
            Self::ElementPairs => elements(left).saturating_mul(second).min(elements(right).saturating_mul(first)),
            Self::Search => first.saturating_mul(second),
            Self::Like => (first + COMPILE_STEPS).saturating_mul(second),
            Self::AllMatches if may_rescan(pattern) => one_search().max(first.saturating_mul(first) / 16),
            Self::FirstMatch | Self::AllMatches => one_search(),
        }
    }
}

/// The message for a row with too many steps.
pub(super) fn refusal(function: &str, steps: usize) -> String {
    let function = function.trim_start_matches("granary_");
    format!("the arguments would take too long to compare: operation={function} steps={steps} limit={STEPS_MAX}")
}

/// About the size of a regular expression whose counted repetitions are written out.
fn expanded_size(pattern: &str) -> usize {
    let (mut size, mut factor) = (pattern.len(), 1_usize);
    for (before, after) in pattern.split('{').zip(pattern.split('{').skip(1)) {
        let bounds = after.split('}').next().unwrap_or_default().split(',');
        let Some(count) = bounds.filter_map(|bound| bound.trim().parse::<usize>().ok()).max() else { continue };
        if before.trim_end().ends_with([')', '}', '*', '+', '?']) {
            factor = factor.saturating_mul(count.max(1));
        } else {
            size = size.saturating_add(count);
        }
    }
    size.saturating_mul(factor)
}

/// At least the number of the classes in a regular expression that may have many characters beyond ASCII.
fn wide_classes(pattern: &str) -> usize {
    let (mut count, mut letters, mut open_brackets) = (0, pattern.chars().peekable(), 0_usize);
    while let Some(letter) = letters.next() {
        let is_wide = match letter {
            '\\' => letters.next().is_some_and(|it| "pP".contains(it) || (open_brackets > 0 && "wWSD".contains(it))),
            '-' => open_brackets > 0 && letters.peek().is_some_and(|end| *end == '\\' || !end.is_ascii()),
            // In `[]a]` and `[^]a]`, the first bracket closes nothing.
            '[' => {
                open_brackets += 1;
                letters.next_if_eq(&'^');
                letters.next_if_eq(&']');
                false
            }
            _ => {
                open_brackets = open_brackets.saturating_sub(usize::from(letter == ']'));
                false
            }
        };
        count += usize::from(is_wide);
    }
    count
}

/// Whether the search for each match may read the rest of the text: the pattern has a choice and an unbounded repetition.
fn may_rescan(pattern: &str) -> bool {
    let has_any = |parts: &[&str]| parts.iter().any(|part| pattern.contains(*part));
    has_any(&["*", "+", ",}"]) && has_any(&["|", ")?", ")*", ")+", "){"])
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::StringArray;

    use super::*;

    #[test]
    fn a_wide_class_counts_for_each_pattern_that_is_compiled() {
        assert_eq!([r"[a-z]+\w-\d[^,]", r"\pL[\w.]", r"[]а-я]\\p"].map(wide_classes), [0, 2, 1]);
        let steps = |patterns: usize| {
            let arguments =
                [vec!["a"; 2], vec![r"\pL"; patterns]].map(|it| Arc::new(StringArray::from(it)) as ArrayRef);
            Cost::FirstMatch.steps(&arguments, 2).expect("steps").iter().sum::<usize>() / WIDE_CLASS_STEPS
        };
        assert_eq!([steps(1), steps(2)], [1, 2]);
    }
}
