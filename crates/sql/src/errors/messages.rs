//! Translates DataFusion's error messages for SQL users.
//!
//! DataFusion writes its messages for its own developers: with Arrow's types, the signatures that it tried, and a
//! request to report a bug. Here they say which function or operator does not take which SQL types.

use std::str::FromStr;

use arrow::datatypes::DataType;

use super::ADVICE;
use crate::type_names::type_name;

/// The beginning of the text that DataFusion appends to internal errors.
const BUG_REPORT: &str = "This issue was likely caused by a bug in DataFusion's code.";
/// The prefixes of DataFusion's messages, which do not help users.
const PREFIXES: [&str; 9] = [
    "Error during planning: ",
    "Execution error: ",
    "SQL error: ",
    "Schema error: ",
    "Arrow error: ",
    "External error: ",
    "Internal error: ",
    "This feature is not implemented: ",
    "Optimizer rule 'simplify_expressions' failed\ncaused by\n",
];
/// The text before a function and the types of its arguments.
const BEFORE_FUNCTION: &str = "the given name and argument types '";
/// The texts before two types with an operator between them.
const BEFORE_OPERATION: [&str; 5] = [
    "for comparison operation ",
    "for logical boolean operation ",
    "for regex operation ",
    "for bitwise operation ",
    "for string concat operation ",
];
/// Functions that implement operators.
const OPERATORS: [(&str, &str); 6] = [
    ("granary_add", "+"),
    ("granary_subtract", "-"),
    ("granary_multiply", "*"),
    ("granary_divide", "/"),
    ("granary_modulo", "%"),
    ("granary_subscript", "[]"),
];
/// Parts of messages about valid SQL that DataFusion lacks, and what to write instead.
const ALTERNATIVES: [(&str, &str); 33] = [
    ("'+' cannot be applied to date, bigint", "write date_add('day', n, date)"),
    ("'-' cannot be applied to date, bigint", "write date_add('day', -n, date)"),
    ("'-' cannot be applied to date, integer", "write date_add('day', -n, date)"),
    ("Aggregate ORDER BY is not implemented for window", "write the order in OVER, with a frame of all rows"),
    ("Operator ->", "write json_extract_scalar(json, '$.name')"),
    ("Unsupported SQL type JSON", "JSON is a text here, so write varchar"),
    ("table function 'unnest' not found", "write CROSS JOIN UNNEST(array), without LATERAL"),
    ("Arguments must be literals", "write UNNEST(sequence(first, last))"),
    ("must be an INTEGER or NULL, got Column", "write UNNEST(sequence(first, last))"),
    ("Invalid function 'mode'", "count the values with GROUP BY, and take max_by(value, n)"),
    ("Invalid function 'age'", "write date_diff('month', earlier, later)"),
    ("function granary_percentile does not take", "write one call for each fraction"),
    ("function from_unixtime does not take (double)", "write to_timestamp(seconds)"),
    ("function substr does not take (varchar, varchar)", "write regexp_extract(text, pattern)"),
    ("input contains invalid characters", "a format is written like '%Y-%m-%d %H:%M:%S'"),
    ("Overflow converting", "nanoseconds end in the year 2262, so write CAST('…' AS timestamp(6))"),
    ("COUNT DISTINCT with multiple arguments", "write count(DISTINCT (a, b))"),
    ("Cast error: Format error", "a format is written like '%Y-%m-%d %H:%M:%S'"),
    ("function contains does not take (array", "write array_has(array, element)"),
    ("Invalid function 'strftime'", "write date_format(t, '%Y-%m')"),
    ("Unsupported JOIN operator", "write EXISTS or NOT EXISTS for SEMI JOIN and ANTI JOIN"),
    ("ANY in LIKE expression", "write one LIKE for each pattern, with OR"),
    ("Tuple expressions are not supported for", "write GROUPING SETS"),
    ("No field named all.", "name the columns, or their numbers, in ORDER BY"),
    (
        "QUALIFY clause requires window",
        "if an alias is also the name of a column, write the window function in QUALIFY",
    ),
    ("only support Literal types for field", "write a constant, or a join on row_number()"),
    ("Interval Expression with last_field", "add intervals that have one unit each"),
    ("Decimal overflow while applying", "cast the value to a decimal with more digits"),
    ("(DISTINCT) aggregations are not available", "aggregate a subquery with SELECT DISTINCT"),
    ("Cannot run range queries on datatype", "order by a number, such as seconds, or write a frame of ROWS"),
    ("Conflicting ordering requirements", "compute each order in a subquery of its own"),
    ("Divide by zero", "write x / nullif(y, 0), because another condition may be evaluated later"),
    ("which would be ambiguous", "give the column another alias"),
];
/// The longest message, in characters. Longer ones contain a plan or a list of signatures.
const CHARS_MAX: usize = 1_000;

/// Whether a message is about types that a function or operator does not take. DataFusion reports these as several
/// kinds of errors.
pub(crate) fn is_type_mismatch(message: &str) -> bool {
    function_mismatch(message).or_else(|| operator_mismatch(message)).is_some()
}

/// Why a condition of the query has failed, which the Parquet reader evaluates while it reads. That is no damage of the file.
/// The reader's message has the cause only in Rust's debug form.
pub(crate) fn failed_condition(message: &str) -> Option<String> {
    let (_, cause) = message.split_once("Error evaluating filter predicate: ")?;
    if cause.starts_with("ArrowError(DivideByZero") {
        return Some("Divide by zero error".to_owned());
    }
    let quoted = cause.find('"').map(|at| serde_json::Deserializer::from_str(&cause[at..]).into_iter::<String>());
    Some(quoted.and_then(|mut texts| texts.next()?.ok()).unwrap_or_else(|| cause.to_owned()))
}

/// Translates a message for users.
pub(crate) fn for_users(message: &str) -> String {
    let message = translate(message);
    match ALTERNATIVES.iter().find(|(part, _)| message.contains(part)) {
        Some((_, advice)) => format!("{}: {advice}", message.lines().next().unwrap_or_default().trim_end_matches('.')),
        None => message,
    }
}

fn translate(message: &str) -> String {
    let known = function_mismatch(message).or_else(|| operator_mismatch(message)).or_else(|| invalid_regex(message));
    if let Some(translated) = known {
        return translated;
    }
    if is_unsupported_subquery(message) {
        return format!("a subquery of this form, or in this place, is not supported: {ADVICE}");
    }
    let mut message = message.split(BUG_REPORT).next().unwrap_or_default().trim_end();
    while let Some(rest) = PREFIXES.iter().find_map(|prefix| message.strip_prefix(prefix)) {
        message = rest;
    }
    let message = with_type_names(without_syntax_tree(message));
    match message.char_indices().nth(CHARS_MAX) {
        Some((at, _)) => format!("{}…", &message[..at]),
        None => message,
    }
}

/// Whether a subquery is left after the optimizer has turned the others into joins.
fn is_unsupported_subquery(message: &str) -> bool {
    let Some((_, part)) = message.split_once("does not support logical expression ") else {
        let signs = ["does not support undecorrelated Subquery", "subquery can only be used in", "granary_key_"];
        return signs.iter().any(|sign| message.contains(sign));
    };
    ["Exists", "InSubquery", "ScalarSubquery", "SetComparison", "OuterReference"].iter().any(|it| part.starts_with(it))
}

/// The part of a message before a dump of the parser's syntax tree.
fn without_syntax_tree(message: &str) -> &str {
    let Some(span) = message.find("Span") else { return message };
    let Some(brace) = message[..span].find(" {") else { return message };
    message[..brace].rsplit_once(' ').map_or(message, |(before, _)| before)
}

/// Replaces Arrow's names of types by those of SQL. Arrow's names end in the number of bits.
fn with_type_names(message: &str) -> String {
    let mut out = String::with_capacity(message.len());
    let mut rest = message;
    while let Some(at) = rest.find(|c: char| c.is_ascii_alphanumeric()) {
        out.push_str(&rest[..at]);
        let end = rest[at..].find(|c: char| !c.is_ascii_alphanumeric()).map_or(rest.len(), |end| at + end);
        let word = &rest[at..end];
        let is_type =
            word.starts_with(|c: char| c.is_ascii_uppercase()) && word.ends_with(|c: char| c.is_ascii_digit());
        out.push_str(&if is_type { sql_type_name(word) } else { word.to_owned() });
        rest = &rest[end..];
    }
    out.push_str(rest);
    out
}

/// Translates an error of the regex parser, which shows the expression in several lines.
pub(crate) fn invalid_regex(message: &str) -> Option<String> {
    let (_, details) = message.split_once("regex parse error:")?;
    let (_, reason) = details.rsplit_once("error: ")?;
    Some(format!("not a regular expression: {}", reason.lines().next()?))
}

fn function_mismatch(message: &str) -> Option<String> {
    let call = &message[message.find(BEFORE_FUNCTION)? + BEFORE_FUNCTION.len()..];
    let call = &call[..call.find(")'.")?];
    let (name, types) = call.split_once('(')?;
    let types: Vec<String> = split_top_level(types).into_iter().map(|kind| sql_type_name(&kind)).collect();
    if let Some((_, operator)) = OPERATORS.iter().find(|(function, _)| *function == name) {
        return Some(format!("'{operator}' cannot be applied to {}", types.join(", ")));
    }
    if types.is_empty() {
        return Some(format!("function {name} takes arguments"));
    }
    Some(format!("function {name} does not take ({})", types.join(", ")))
}

fn operator_mismatch(message: &str) -> Option<String> {
    let operation = BEFORE_OPERATION.iter().find_map(|before| message.split_once(before).map(|(_, after)| after))?;
    let line = operation.lines().next()?;
    let words: Vec<&str> = line.split(' ').collect();
    // The operator is the word between two types.
    let operator = (1..words.len().saturating_sub(1)).find(|at| {
        DataType::from_str(&words[..*at].join(" ")).is_ok() && DataType::from_str(&words[at + 1..].join(" ")).is_ok()
    })?;
    let (left, right) = (words[..operator].join(" "), words[operator + 1..].join(" "));
    Some(format!("'{}' cannot be applied to {}, {}", words[operator], sql_type_name(&left), sql_type_name(&right)))
}

/// Splits a list at its commas, but not at those of nested lists.
fn split_top_level(list: &str) -> Vec<String> {
    let (mut parts, mut depth) = (vec![String::new()], 0_usize);
    for c in list.chars() {
        match c {
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth = depth.saturating_sub(1),
            ',' if depth == 0 => {
                parts.push(String::new());
                continue;
            }
            _ => {}
        }
        if let Some(part) = parts.last_mut() {
            part.push(c);
        }
    }
    parts.into_iter().map(|part| part.trim().to_owned()).filter(|part| !part.is_empty()).collect()
}

fn sql_type_name(kind: &str) -> String {
    DataType::from_str(kind).map_or_else(|_| kind.to_owned(), |kind| type_name(&kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_must_have_sql_names() {
        let message = "Internal error: Function 'sum' failed: x No function matches the given name and argument types \
                       'sum(Utf8, Timestamp(µs, \"UTC\"))'. You might need to add explicit type casts.\n\tCandidate functions:";
        assert_eq!(for_users(message), "function sum does not take (varchar, timestamp(3) with time zone)");
        let message = "Cannot infer common argument type for comparison operation List(Int64) = Int64";
        assert_eq!(for_users(message), "'=' cannot be applied to array(bigint), bigint");
    }

    #[test]
    fn texts_for_datafusions_developers_must_be_removed() {
        let message = format!("Cannot do it.\n{BUG_REPORT} Please help us to resolve this by filing a bug report");
        assert_eq!(for_users(&message), "Cannot do it.");
        let message =
            "Execution error: not valid Substring { expr: Value(ValueWithSpan { value: 1, span: Span(..) }) }";
        assert_eq!(for_users(message), "not valid");
        let message = "Arrow error: Cast error: Cannot cast string 'x' to value of Int64 type";
        assert_eq!(for_users(message), "Cast error: Cannot cast string 'x' to value of bigint type");
        assert!(for_users(&"x".repeat(100_000)).len() < 2_000);
    }
}
