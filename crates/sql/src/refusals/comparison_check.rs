//! Refuses comparisons of texts with numbers or dates, and of structs, when a query is planned.
//!
//! DataFusion would cast the texts to numbers. If a text in the column is no number, the query then fails while it
//! reads a file, which looks as if the file were damaged. Trino does not allow such comparisons. Comparing a number
//! with a text literal is still allowed, because the literal is converted once, while the query is planned.
//!
//! For a comparison with a date, DataFusion would cut the time of day off a text. In structs it takes two nulls for equal.
//! It takes a number beside a date for days since 1970, and makes texts of a `CASE` of numbers and texts. It compares intervals part by part, so a month would be longer than 45 days.
//!
//! The same pass refuses arrays as arguments of functions of texts, formats of `to_char` that would be returned as they are,
//! `AT TIME ZONE` of a time without a zone, the difference of such a time and a local time, and the function `range` of dates, which
//! leaves out its last step.

use std::sync::{Arc, LazyLock};

use arrow::datatypes::{DataType, IntervalUnit};
use datafusion::common::plan_err;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::error::{DataFusionError, Result};
use datafusion::functions::{datetime, string, unicode};
use datafusion::logical_expr::expr::{InList, InSubquery, ScalarFunction, SetComparison};
use datafusion::logical_expr::{
    Between, BinaryExpr, Case, Cast, Expr, ExprSchemable, LogicalPlan, Operator, ScalarUDF, TryCast, Union,
};
use regex::Regex;

use crate::functions::intervals::is_interval;
use crate::type_names::type_name;

/// The operators that compare two values.
pub const COMPARING: [Operator; 8] = [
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
        if let LogicalPlan::Union(union) = node {
            check_union(union)?;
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
        self.check_instants(expr)?;
        let is_in = matches!(expr, Expr::InSubquery(_));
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
            Expr::InSubquery(InSubquery { expr, subquery, .. })
            | Expr::SetComparison(SetComparison { expr, subquery, .. }) => {
                let fields = subquery.subquery.schema().fields();
                match (self.of(expr), fields.first()) {
                    (Some(left), Some(right)) => {
                        differ(if is_in { "IN" } else { "ANY or ALL" }, &left, right.data_type())
                    }
                    _ => Ok(()),
                }
            }
            Expr::Case(case) => self.check_case(case),
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Minus, right }) => {
                self.check_difference([&**left, right])
            }
            Expr::Cast(Cast { expr, field }) | Expr::TryCast(TryCast { expr, field })
                if *field.data_type() == DataType::Date32 =>
            {
                self.check_date(expr)
            }
            Expr::Cast(cast) => self.check_time_zone(&cast.expr, cast.field.data_type()),
            Expr::ScalarFunction(call) => self.check_call(call),
            _ => Ok(()),
        }
    }

    fn check_call(&self, call: &ScalarFunction) -> Result<()> {
        let kinds = |skipped: usize| {
            call.args.iter().skip(skipped).filter_map(|argument| self.of(argument)).collect::<Vec<_>>()
        };
        match call.name() {
            "granary_subtract" | "date_diff" => {
                call.args.last_chunk().map_or(Ok(()), |times: &[Expr; 2]| self.check_difference(times.each_ref()))
            }
            "to_date" => call.args.iter().try_for_each(|value| self.check_date(value)),
            "range" if kinds(0).contains(&DataType::Date32) => {
                plan_err!("range of dates is not supported: write generate_series, which includes its end")
            }
            "nvl" => check_alternatives(&kinds(0)),
            "nvl2" => check_alternatives(&kinds(1)),
            // The fields of the null struct would keep their values.
            "nullif" if kinds(0).iter().any(|kind| matches!(kind, DataType::Struct(_))) => {
                plan_err!("nullif cannot be applied to these rows: write a CASE that compares their fields")
            }
            "greatest" | "least" | "nullif" => check_times_and_numbers(&kinds(0)),
            _ if call.func == datetime::to_char() => check_time_format(call.args.get(1)),
            name if TEXT_FUNCTIONS.contains(&call.func) => match kinds(0).into_iter().find(DataType::is_nested) {
                Some(kind) => plan_err!("{name} takes texts, not {}: use a function of arrays", type_name(&kind)),
                None => Ok(()),
            },
            _ => Ok(()),
        }
    }

    fn check_case(&self, case: &Case) -> Result<()> {
        if let Some(value) = &case.expr {
            self.check_all("=", value, case.when_then_expr.iter().map(|(when, _)| when.as_ref()))?;
        }
        let results = case.when_then_expr.iter().map(|(_, then)| then).chain(&case.else_expr);
        check_alternatives(&results.filter_map(|result| self.of(result)).collect::<Vec<_>>())
    }

    /// Checks a value that is converted to a date.
    fn check_date(&self, value: &Expr) -> Result<()> {
        if self.of(value).is_some_and(|kind| kind.is_numeric()) {
            return plan_err!(
                "a number is no date: write date_parse(CAST(n AS varchar), '%Y%m%d'), or from_unixtime(n)"
            );
        }
        Ok(())
    }

    /// `AT TIME ZONE` is planned as a cast, which would leave the hours of a time without a zone as they are.
    fn check_time_zone(&self, time: &Expr, target: &DataType) -> Result<()> {
        match target {
            DataType::Timestamp(_, Some(zone))
                if is_local_time(target)
                    && matches!(self.of(time), Some(DataType::Timestamp(_, None) | DataType::Date32)) =>
            {
                plan_err!(
                    "the time has no zone to convert from: write (t AT TIME ZONE 'UTC') AT TIME ZONE '{zone}' if it is in \
                     UTC, and CAST(t AS varchar) AT TIME ZONE '{zone}' if it is in that zone"
                )
            }
            _ => Ok(()),
        }
    }

    /// Beside a time in another zone, a time without a zone counts as a local time. That is wrong for `now()` and the like.
    fn check_instants(&self, expr: &Expr) -> Result<()> {
        let any_operand = |test: &dyn Fn(&Expr) -> bool| {
            let visit = |it| Ok(if test(it) { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue });
            expr.apply_children(visit).is_ok_and(|end| end == TreeNodeRecursion::Stop)
        };
        if any_operand(&|it| is_instant(it) && matches!(self.of(it), Some(DataType::Timestamp(_, None))))
            && any_operand(&|it| self.of(it).is_some_and(|kind| is_local_time(&kind)))
        {
            return zone_is_missing();
        }
        Ok(())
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
        if !is_text(&kind) && !kind.is_numeric() && !is_time(&kind) && !is_interval(&kind) {
            return Ok(());
        }
        for right in others.filter(|right| !matches!(right, Expr::BinaryExpr(_))) {
            let Some(other) = self.of(right) else { continue };
            let is_literal = |operand: &Expr, kind| is_text(kind) && matches!(operand, Expr::Literal(..));
            if is_interval(&kind) || !(is_literal(left, &kind) || is_literal(right, &other)) {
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

/// Checks the types of the values of which `CASE` or a function returns one.
fn check_alternatives(kinds: &[DataType]) -> Result<()> {
    if kinds.iter().any(is_text) && kinds.iter().any(DataType::is_numeric) {
        return plan_err!("the results of CASE, if or ifnull are numbers and texts: cast them to one type");
    }
    check_times_and_numbers(kinds)
}

fn check_times_and_numbers(kinds: &[DataType]) -> Result<()> {
    if kinds.iter().any(is_time) && kinds.iter().any(DataType::is_numeric) {
        return plan_err!("times and numbers have no common type: write DATE '2024-01-31', or from_unixtime(n)");
    }
    Ok(())
}

fn check_union(union: &Union) -> Result<()> {
    (0..union.schema.fields().len()).try_for_each(|column| {
        let fields = union.inputs.iter().filter_map(|input| input.schema().fields().get(column));
        check_times_and_numbers(&fields.map(|field| field.data_type().clone()).collect::<Vec<_>>())
    })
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

fn is_time(kind: &DataType) -> bool {
    matches!(kind, DataType::Date32 | DataType::Timestamp(..))
}

fn differ(operator: &str, left: &DataType, right: &DataType) -> Result<()> {
    if (is_time(left) && right.is_numeric()) || (left.is_numeric() && is_time(right)) {
        let (left, right) = (type_name(left), type_name(right));
        return plan_err!(
            "'{operator}' cannot be applied to {left}, {right}: write DATE '2024-01-31', or from_unixtime(n)"
        );
    }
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

/// Whether an expression is the present, Unix time or a literal with an offset, perhaps plus or minus an interval.
fn is_instant(expr: &Expr) -> bool {
    let start = match expr {
        Expr::BinaryExpr(operation) => &operation.left,
        Expr::ScalarFunction(call) if ["granary_add", "granary_subtract"].contains(&call.name()) => &call.args[0],
        _ => expr,
    };
    match start {
        Expr::ScalarFunction(call) => ["now", "from_unixtime"].contains(&call.name()),
        Expr::Cast(cast) => cast.expr.as_literal().and_then(|text| text.try_as_str()?).is_some_and(has_offset),
        _ => false,
    }
}

/// Whether the text of a time names an offset or a zone.
pub(crate) fn has_offset(text: &str) -> bool {
    static OFFSET: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"(?i)(:\d\d|T\d{6})(\.\d+)?\s*(Z|UTC|GMT|[+-]\d\d|[a-z]+/)").expect("a valid pattern")
    });
    OFFSET.is_match(text)
}

pub(crate) fn zone_is_missing<T>() -> Result<T> {
    plan_err!(
        "a time in UTC that has no zone would count as a local time beside a time in another zone: add AT TIME ZONE 'UTC'"
    )
}
