//! Writes Cedar's expressions and clauses. All text of a document reaches the output through [`quote`].

use std::fmt;

use super::Report;

/// The longest chain of `||`. Each one nests the expression deeper, and the depth of a statement is limited.
const CHAIN_LEN_MAX: usize = 8;
/// Longer expressions are written on several lines.
pub(super) const LINE_LEN_MAX: usize = 100;

/// A restriction of a statement, which applies if all its clauses hold.
#[derive(PartialEq, Eq)]
pub(super) enum Clause {
    Constant(bool),
    When(String),
    Unless(String),
}

impl Clause {
    pub(super) fn negated_if(self, is_negated: bool) -> Self {
        match self {
            Self::Constant(holds) if is_negated => Self::Constant(!holds),
            Self::When(expression) if is_negated => Self::Unless(expression),
            Self::Unless(expression) if is_negated => Self::When(expression),
            unchanged => unchanged,
        }
    }
}

impl fmt::Display for Clause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (keyword, expression) = match self {
            Self::Constant(true) => return Ok(()),
            Self::Constant(false) => ("when", "false"),
            Self::When(expression) => ("when", expression.as_str()),
            Self::Unless(expression) => ("unless", expression.as_str()),
        };
        if expression.contains('\n') {
            write!(f, "\n{keyword} {{\n  {}\n}}", expression.replace('\n', "\n  "))
        } else {
            write!(f, "\n{keyword} {{ {expression} }}")
        }
    }
}

/// A string literal. Cedar has Rust's escapes.
pub(super) fn quote(text: &str) -> String {
    format!("{text:?}")
}

/// Whether `subject` is this text.
pub(super) fn equals(subject: &str, text: &str, report: &mut Report) -> String {
    refuse_variable(text, report);
    format!("{subject} == {}", quote(text))
}

/// Whether `subject` matches a pattern of IAM.
pub(super) fn like(subject: &str, pattern: &str, report: &mut Report) -> String {
    refuse_variable(pattern, report);
    if pattern.contains('?') {
        report.refuse(format!("the wildcard ? in {pattern:?} is not supported: Cedar has only *"));
    }
    format!("{subject} {} {}", if pattern.contains('*') { "like" } else { "==" }, quote(pattern))
}

pub(super) fn refuse_variable(text: &str, report: &mut Report) {
    if text.contains("${") {
        report.refuse(format!("the policy variable in {text:?} is not supported"));
    }
}

/// Joins expressions with a binary operator.
pub(super) fn join(operands: &[String], operator: &str) -> String {
    let line = operands.join(&format!(" {operator} "));
    if line.len() <= LINE_LEN_MAX { line } else { operands.join(&format!(" {operator}\n")) }
}

/// Whether one of the alternatives holds. The depth grows with the logarithm of their number.
pub(super) fn any_of(alternatives: &[String]) -> String {
    if alternatives.len() <= CHAIN_LEN_MAX {
        return join(alternatives, "||");
    }
    any_of(&alternatives.chunks(CHAIN_LEN_MAX).map(any_of_as_operand).collect::<Vec<_>>())
}

/// [`any_of`], with the parentheses that an operand needs.
pub(super) fn any_of_as_operand(alternatives: &[String]) -> String {
    if let [only] = alternatives { only.clone() } else { format!("({})", any_of(alternatives).replace('\n', "\n ")) }
}
