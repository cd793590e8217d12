//! Functions of texts that DataFusion lacks or defines differently.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, Int64Array, ListBuilder, StringArray, StringBuilder};
use arrow::datatypes::DataType;
use datafusion::error::Result;
use datafusion::logical_expr::ScalarUDF;

use super::binary;
use super::udf::{for_text, function, integers, integers_or_null, invalid_argument, texts};

/// The function for `substr`, `substring(x, 1, 2)` and `substring(x FROM 1 FOR 2)`.
pub(crate) const SUBSTR: &str = "granary_substr";

/// The functions of this module.
pub(super) fn all() -> Vec<Arc<ScalarUDF>> {
    let text = |name: &str, types: &[DataType]| for_text(name, types, DataType::Utf8);
    let list = |name: &str, types: &[DataType]| for_text(name, types, DataType::new_list(DataType::Utf8, true));
    let int = |name: &str, types: &[DataType]| for_text(name, types, DataType::Int64);
    vec![
        function("split", &[2, 3], list, split),
        function("split_part", &[3], text, split_part),
        function("strpos", &[2, 3], int, strpos),
        function("replace", &[2, 3], text, replace),
        function("codepoint", &[1], int, codepoint),
        function(
            "length",
            &[1],
            |name, types| {
                if types[0].is_binary() { Ok(DataType::Int64) } else { for_text(name, types, DataType::Int64) }
            },
            length,
        ),
        function(SUBSTR, &[2, 3], |_, _| Ok(DataType::Utf8), substr),
        function("levenshtein_distance", &[2], int, |a| distances(a, levenshtein)),
        function("hamming_distance", &[2], int, |a| distances(a, hamming)),
    ]
}

fn length(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let count = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
    if arguments[0].data_type().is_binary() {
        let bytes = binary::bytes(&arguments[0])?;
        return Ok(Arc::new(bytes.iter().map(|bytes| bytes.map(|bytes| count(bytes.len()))).collect::<Int64Array>()));
    }
    let texts = texts(&arguments[0])?;
    Ok(Arc::new(texts.iter().map(|text| text.map(|text| count(text.chars().count()))).collect::<Int64Array>()))
}

fn split(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (values, delimiters) = (texts(&arguments[0])?, texts(&arguments[1])?);
    let limits = arguments.get(2).map(integers).transpose()?;
    let mut lists = ListBuilder::new(StringBuilder::new());
    for row in 0..values.len() {
        let limit = limits.as_ref().map(|limits| limits.is_valid(row).then(|| limits.value(row)));
        if values.is_null(row) || delimiters.is_null(row) || limit == Some(None) {
            lists.append_null();
            continue;
        }
        let (value, delimiter) = (values.value(row), delimiters.value(row));
        if delimiter.is_empty() {
            return Err(invalid_argument("The delimiter may not be the empty string"));
        }
        match limit.flatten() {
            None => value.split(delimiter).for_each(|part| lists.values().append_value(part)),
            Some(limit) => {
                let limit = usize::try_from(limit).ok().filter(|limit| *limit > 0);
                let limit = limit.ok_or_else(|| invalid_argument("Limit must be positive"))?;
                value.splitn(limit, delimiter).for_each(|part| lists.values().append_value(part));
            }
        }
        lists.append(true);
    }
    Ok(Arc::new(lists.finish()))
}

/// Null if there are fewer parts.
fn split_part(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (values, delimiters, at) = (texts(&arguments[0])?, texts(&arguments[1])?, integers(&arguments[2])?);
    let parts = values.iter().zip(&delimiters).zip(&at).map(|row| match row {
        ((Some(value), Some(delimiter)), Some(at)) => {
            let at = usize::try_from(at).ok().and_then(|at| at.checked_sub(1));
            let at = at.ok_or_else(|| invalid_argument("Index must be greater than zero"))?;
            if delimiter.is_empty() {
                return Ok(value.char_indices().nth(at).map(|(from, c)| &value[from..from + c.len_utf8()]));
            }
            Ok(value.split(delimiter).nth(at))
        }
        _ => Ok(None),
    });
    Ok(Arc::new(parts.collect::<Result<StringArray>>()?))
}

/// The position of a text in another one, in characters from 1. The third argument selects one of several occurrences,
/// from the end if it is negative.
fn strpos(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (values, wanted) = (texts(&arguments[0])?, texts(&arguments[1])?);
    let instances = match arguments.get(2) {
        Some(instances) => integers(instances)?,
        None => Int64Array::from(vec![1; values.len()]),
    };
    let found = values.iter().zip(&wanted).zip(&instances).map(|row| match row {
        ((Some(value), Some(wanted)), Some(instance)) => {
            let nth = usize::try_from(instance.unsigned_abs()).unwrap_or(usize::MAX);
            let nth = nth.checked_sub(1).ok_or_else(|| invalid_argument("'instance' must not be zero"))?;
            if wanted.is_empty() {
                return Ok(Some(1));
            }
            let at =
                if instance > 0 { value.match_indices(wanted).nth(nth) } else { value.rmatch_indices(wanted).nth(nth) };
            Ok(Some(at.map_or(0, |(at, _)| i64::try_from(value[..at].chars().count()).unwrap_or(i64::MAX) + 1)))
        }
        _ => Ok(None),
    });
    Ok(Arc::new(found.collect::<Result<Int64Array>>()?))
}

fn replace(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let (values, wanted) = (texts(&arguments[0])?, texts(&arguments[1])?);
    let by = arguments.get(2).map(texts).transpose()?.unwrap_or_else(|| StringArray::from(vec![""; values.len()]));
    let replaced = values.iter().zip(&wanted).zip(&by).map(|((value, wanted), by)| Some(value?.replace(wanted?, by?)));
    Ok(Arc::new(replaced.collect::<StringArray>()))
}

fn codepoint(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let points = texts(&arguments[0])?;
    let points = points.iter().map(|text| match text.map(|text| (text.chars().next(), text.chars().nth(1))) {
        None => Ok(None),
        Some((Some(c), None)) => Ok(Some(i64::from(u32::from(c)))),
        Some(_) => Err(invalid_argument("codepoint takes one character")),
    });
    Ok(Arc::new(points.collect::<Result<Int64Array>>()?))
}

type Distance = fn(&[char], &[char]) -> Result<usize>;

/// The largest product of the lengths of two compared texts, in characters.
const COMPARED_MAX: usize = 1_000_000;

fn distances(arguments: &[ArrayRef], of: Distance) -> Result<ArrayRef> {
    let (left, right) = (texts(&arguments[0])?, texts(&arguments[1])?);
    let distances = left.iter().zip(&right).map(|row| match row {
        (Some(left), Some(right)) => {
            let [left, right] = [left, right].map(|text| text.chars().collect::<Vec<char>>());
            Ok(Some(i64::try_from(of(&left, &right)?).unwrap_or(i64::MAX)))
        }
        _ => Ok(None),
    });
    Ok(Arc::new(distances.collect::<Result<Int64Array>>()?))
}

fn levenshtein(left: &[char], right: &[char]) -> Result<usize> {
    if left.len().saturating_mul(right.len()) > COMPARED_MAX {
        return Err(invalid_argument("The combined inputs for Levenshtein distance are too large"));
    }
    let mut row: Vec<usize> = (0..=right.len()).collect();
    for (at, c) in left.iter().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], at + 1);
        for (other, d) in right.iter().enumerate() {
            let changed = diagonal + usize::from(c != d);
            diagonal = row[other + 1];
            row[other + 1] = changed.min(diagonal + 1).min(row[other] + 1);
        }
    }
    Ok(row[right.len()])
}

fn hamming(left: &[char], right: &[char]) -> Result<usize> {
    if left.len() != right.len() {
        return Err(invalid_argument("The input strings to hamming_distance function must have the same length"));
    }
    Ok(left.iter().zip(right).filter(|(left, right)| left != right).count())
}

/// `substr(text, start[, length])`. The first character has position 1. A negative `start` counts from the end.
fn substr(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let values = texts(&arguments[0])?;
    let starts = integers_or_null(&arguments[1])?;
    let lengths = match arguments.get(2) {
        Some(lengths) => integers_or_null(lengths)?,
        None => Int64Array::from(vec![i64::MAX; values.len()]),
    };
    let rows = values.iter().zip(&starts).zip(&lengths);
    let parts = rows.map(|row| match row {
        ((Some(text), Some(start)), Some(length)) => Some(substring(text, start, length)),
        _ => None,
    });
    Ok(Arc::new(parts.collect::<StringArray>()))
}

fn substring(text: &str, start: i64, length: i64) -> &str {
    let count = || i64::try_from(text.chars().count()).unwrap_or(i64::MAX);
    let skipped = match start {
        0 => return "",
        1.. => start - 1,
        _ => count().saturating_add(start),
    };
    let (Ok(skipped), Ok(length)) = (usize::try_from(skipped), usize::try_from(length)) else { return "" };
    let at = |from: &str, count: usize| from.char_indices().nth(count).map_or(from.len(), |(at, _)| at);
    let rest = &text[at(text, skipped)..];
    &rest[..at(rest, length)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn substrings_must_count_from_both_ends() {
        for (start, length, expected) in [
            (1, 2, "aé"),
            (2, i64::MAX, "éc"),
            (-2, i64::MAX, "éc"),
            (-2, 1, "é"),
            (-4, 4, ""),
            (0, 3, ""),
            (4, 1, ""),
            (1, -1, ""),
        ] {
            assert_eq!(substring("aéc", start, length), expected, "{start} {length}");
        }
    }
}
