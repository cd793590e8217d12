//! Refuses comparisons of texts with numbers or dates, and of structs, when a query is planned.
//!
//! DataFusion would cast the texts to numbers. If a text in the column is no number, the query then fails while it
//! reads a file, which looks as if the file were damaged. Trino does not allow such comparisons. Comparing a number
//! with a text literal is still allowed, because the literal is converted once, while the query is planned.
//!
//! For a comparison with a date, DataFusion would cut the time of day off a text. In structs it takes two nulls for equal.
//! It compares intervals part by part, so a month would be longer than 45 days.
//!
//! The same pass refuses arrays as arguments of functions of texts, formats of `to_char` that would be returned as they are,
//! `AT TIME ZONE` of a time without a zone, and the difference of such a time and a local time.

use std::sync::{Arc, LazyLock};

use arrow::datatypes::{DataType, IntervalUnit};
use datafusion::common::plan_err;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::error::{DataFusionError, Result};
use datafusion::functions::{datetime, string, unicode};
use datafusion::logical_expr::expr::{InList, InSubquery};
use datafusion::logical_expr::{Between, BinaryExpr, Case, Expr, ExprSchemable, LogicalPlan, Operator, ScalarUDF};

use crate::sql::functions::intervals::is_interval;
use crate::sql::type_names::type_name;

/// The operators that compare two values.
pub(crate) const COMPARING: [Operator; 8] = [
    Operator::Eq,
    Operator::NotEq,
    Operator::Lt,
    Operator::LtEq,
    Operator::Gt,
    Operator::GtEq,
    Operator::IsDistinctFrom,
    Operator::IsNotDistinctFrom,
];

/// DataFusion's functions that would take an array for its printed text.
static TEXT_FUNCTIONS: LazyLock<[Arc<ScalarUDF>; 4]> =
    LazyLock::new(|| [string::concat(), string::concat_ws(), unicode::character_length(), unicode::reverse()]);

/// Checks all comparisons of a plan. Must be called before DataFusion adds casts to the plan.
///
/// # Errors
/// When a text is compared with a number or a date, or a struct with anything. The message has the operator and both types.
pub(crate) fn check(plan: &LogicalPlan) -> Result<()> {
    plan.apply_with_subqueries(|node| {
        let types = Types(node.inputs());
        if let LogicalPlan::Join(join) = node {
            join.on.iter().try_for_each(|(left, right)| types.check("=", left, right))?;
        }
        node.apply_expressions(|expr| {
            expr.apply(|expr| {
                types.check_expression(expr)?;
                Ok(TreeNodeRecursion::Continue)
            })
        })
    })?;
    Ok(())
}

/// Finds the types of expressions by the inputs of their plan node.
struct Types<'a>(Vec<&'a LogicalPlan>);

impl Types<'_> {
    fn check_expression(&self, expr: &Expr) -> Result<()> {
        match expr {
            Expr::BinaryExpr(BinaryExpr { left, op, right }) if COMPARING.contains(op) => {
                let operator = if *op == Operator::NotEq { "<>".to_owned() } else { op.to_string() };
                self.check(&operator, left, right)
            }
            Expr::Between(Between { expr, low, high, .. }) => {
                self.check("BETWEEN", expr, low)?;
                self.check("BETWEEN", expr, high)
            }
            Expr::InList(InList { expr, list, .. }) => self.check_all("IN", expr, list.iter()),
            Expr::InSubquery(InSubquery { expr, subquery, .. }) => {
                let fields = subquery.subquery.schema().fields();
                match (self.of(expr), fields.first()) {
                    (Some(left), Some(right)) => differ("IN", &left, right.data_type()),
                    _ => Ok(()),
                }
            }
            Expr::Case(Case { expr: Some(expr), when_then_expr, .. }) => {
                self.check_all("=", expr, when_then_expr.iter().map(|(when, _)| when.as_ref()))
            }
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Minus, right }) => {
                self.check_difference([&**left, right])
            }
            Expr::ScalarFunction(call) if ["granary_subtract", "date_diff"].contains(&call.name()) => {
                call.args.last_chunk().map_or(Ok(()), |times: &[Expr; 2]| self.check_difference(times.each_ref()))
            }
            Expr::Cast(cast) => self.check_time_zone(&cast.expr, cast.field.data_type()),
            Expr::ScalarFunction(call) if call.func == datetime::to_char() => check_time_format(call.args.get(1)),
            Expr::ScalarFunction(call) if TEXT_FUNCTIONS.contains(&call.func) => {
                match call.args.iter().filter_map(|argument| self.of(argument)).find(DataType::is_nested) {
                    Some(kind) => {
                        plan_err!("{} takes texts, not {}: use a function of arrays", call.name(), type_name(&kind))
                    }
                    None => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }

    /// `AT TIME ZONE` is planned as a cast, which would leave the hours of a time without a zone as they are.
    fn check_time_zone(&self, time: &Expr, target: &DataType) -> Result<()> {
        match target {
            DataType::Timestamp(_, Some(zone))
                if is_local_time(target)
                    && matches!(self.of(time), Some(DataType::Timestamp(_, None) | DataType::Date32)) =>
            {
                plan_err!("the time has no zone to convert from: write (t AT TIME ZONE 'UTC') AT TIME ZONE '{zone}'")
            }
            _ => Ok(()),
        }
    }

    /// A time without a zone would count as UTC here, and not as the local time that it is in a comparison.
    fn check_difference(&self, times: [&Expr; 2]) -> Result<()> {
        let is_operation = |time: &Expr| {
            matches!(time, Expr::BinaryExpr(_))
                || matches!(time, Expr::ScalarFunction(call) if call.name().starts_with("granary_"))
        };
        let kinds = times.map(|time| (!is_operation(time)).then(|| self.of(time)).flatten());
        let has_no_zone = |kind: &DataType| matches!(kind, DataType::Timestamp(_, None) | DataType::Date32);
        if kinds.iter().flatten().any(is_local_time) && kinds.iter().flatten().any(has_no_zone) {
            return plan_err!("only one time of a difference has a zone: cast the local time to a timestamp");
        }
        Ok(())
    }

    fn check(&self, operator: &str, left: &Expr, right: &Expr) -> Result<()> {
        self.check_all(operator, left, std::iter::once(right))
    }

    fn check_all<'e>(&self, operator: &str, left: &Expr, others: impl Iterator<Item = &'e Expr>) -> Result<()> {
        // The results of operators are not checked, because determining the types of long chains would be slow.
        if matches!(left, Expr::BinaryExpr(_)) {
            return Ok(());
        }
        let Some(kind) = self.of(left) else { return Ok(()) };
        if matches!(kind, DataType::Struct(_)) && !operator.contains("DISTINCT") {
            return plan_err!("'{operator}' cannot be applied to these rows: compare their fields");
        }
        if !is_text(&kind) && !is_number_or_date(&kind) && !is_interval(&kind) {
            return Ok(());
        }
        for right in others.filter(|right| !matches!(right, Expr::BinaryExpr(_))) {
            let text = if is_text(&kind) { left } else { right };
            if (is_interval(&kind) || !matches!(text, Expr::Literal(..)))
                && let Some(other) = self.of(right)
            {
                differ(operator, &kind, &other)?;
            }
        }
        Ok(())
    }

    fn of(&self, expr: &Expr) -> Option<DataType> {
        if let Expr::Literal(value, _) = expr {
            return Some(value.data_type());
        }
        self.0.iter().find_map(|input| expr.get_type(input.schema()).ok())
    }
}

fn check_time_format(format: Option<&Expr>) -> Result<()> {
    let format = format.and_then(Expr::as_literal).and_then(|format| format.try_as_str()?);
    match format.filter(|format| !format.contains('%') && !["pretty", "ISO8601"].contains(format)) {
        Some(format) => plan_err!("to_char takes a format such as '%Y-%m-%d %H:%M:%S': format={format}"),
        None => Ok(()),
    }
}

fn is_text(kind: &DataType) -> bool {
    matches!(kind, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View)
}

fn is_number_or_date(kind: &DataType) -> bool {
    kind.is_numeric() || *kind == DataType::Date32
}

fn differ(operator: &str, left: &DataType, right: &DataType) -> Result<()> {
    let have_one_unit = matches!(
        (left, right),
        (DataType::Duration(_), DataType::Duration(_))
            | (DataType::Interval(IntervalUnit::YearMonth), DataType::Interval(IntervalUnit::YearMonth))
    );
    if is_interval(left) && (is_interval(right) || is_text(right)) && !have_one_unit {
        return plan_err!(
            "'{operator}' compares intervals only if both are written as INTERVAL in days or less, or both in months: \
             add them to a time, and compare the times"
        );
    }
    if (is_text(left) && is_number_or_date(right)) || (is_number_or_date(left) && is_text(right)) {
        let mut message = format!("'{operator}' cannot be applied to {}, {}", type_name(left), type_name(right));
        if [left, right].contains(&&DataType::Date32) {
            message += ": cast the text to a timestamp or to a date";
        }
        return Err(DataFusionError::External(Box::new(granary_types::Error::invalid(message))));
    }
    Ok(())
}

/// Whether the type is a timestamp in another zone than UTC.
pub(crate) fn is_local_time(kind: &DataType) -> bool {
    matches!(kind, DataType::Timestamp(_, Some(zone)) if !["UTC", "+00:00"].contains(&zone.as_ref()))
}
