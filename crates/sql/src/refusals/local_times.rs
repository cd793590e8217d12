//! Refuses the expressions of a load that would take a local time for a time in UTC.
//!
//! For example, a file has the time 09:00 without a zone, and the load's zone is New York. `coalesce(local, utc)` would make
//! 09:00 UTC of it, and a training set would see the row five hours early. The type does not show the difference, because
//! `from_unixtime` and `TIMESTAMP '… 09:00Z'` also give timestamps without a zone. So each time is traced to its source.

use std::collections::HashMap;

use arrow::array::AsArray;
use arrow::compute::cast;
use arrow::datatypes::DataType;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result, plan_err};
use datafusion::dataframe::DataFrame;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan};
use datafusion::prelude::SessionContext;

use super::comparison_check::{has_offset, is_local_time, zone_is_missing};

/// The zone of the times that have none in the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InputZone {
    /// The user has named no zone. Dates and constants are in UTC then.
    Unknown,
    /// Such times need no conversion.
    Utc,
    /// Any other zone.
    Other,
}

/// The kinds of times among the values of an expression.
#[derive(Clone, Copy, Default, PartialEq)]
struct Times {
    local: bool,
    instants: bool,
}

const LOCAL: Times = Times { local: true, instants: false };
const INSTANTS: Times = Times { local: false, instants: true };

impl Times {
    fn and(self, other: Self) -> Self {
        Self { local: self.local || other.local, instants: self.instants || other.instants }
    }
}

/// Checks the projections at the top of `plan`. Texts that are read as times are computed for that.
pub async fn check(context: &SessionContext, mut plan: &LogicalPlan, zone: InputZone) -> Result<()> {
    while let LogicalPlan::Projection(projection) = plan {
        plan = &projection.input;
        let mut tracer = Tracer { schema: plan.schema(), zone, texts: HashMap::new() };
        // The first pass finds the texts, and the second pass knows their values.
        tracer.trace_all(&projection.expr)?;
        for (text, times) in &mut tracer.texts {
            let input = DataFrame::new(context.state(), plan.clone());
            // A branch of CASE may fail for the rows that do not take it.
            *times = times_in_texts(input, text, zone).await.unwrap_or(LOCAL);
        }
        tracer.trace_all(&projection.expr)?;
        projection.expr.iter().try_for_each(|result| tracer.check_result(result))?;
    }
    Ok(())
}

async fn times_in_texts(input: DataFrame, text: &Expr, zone: InputZone) -> Result<Times> {
    /// Formats and units, such as `%Y-%m-%d` and `15 minutes`, have fewer digits than any time.
    const DIGITS_MIN: usize = 6;
    let (is_constant, mut times) = (!text.any_column_refs(), Times::default());
    for batch in input.select([text.clone().alias("text")])?.collect().await? {
        let texts = cast(batch.column(0), &DataType::Utf8)?;
        let is_time = |text: &&str| text.bytes().filter(u8::is_ascii_digit).count() >= DIGITS_MIN;
        for text in texts.as_string::<i32>().iter().flatten().filter(is_time) {
            let is_date = text.trim().len() <= "2024-01-31".len();
            let has_offset = has_offset(text);
            times.instants |= has_offset;
            times.local |= !has_offset && (zone == InputZone::Other || !is_constant && !is_date);
        }
    }
    Ok(times)
}

struct Tracer<'a> {
    schema: &'a DFSchema,
    zone: InputZone,
    /// The texts that are read as times.
    texts: HashMap<&'a Expr, Times>,
}

impl<'a> Tracer<'a> {
    fn trace_all(&mut self, expressions: &'a [Expr]) -> Result<()> {
        expressions.iter().try_for_each(|expr| self.trace(expr).map(drop))
    }

    fn trace(&mut self, expr: &'a Expr) -> Result<Times> {
        let (kind, mut operands) = (self.element_type(expr), Vec::new());
        expr.apply_children(|operand| {
            operands.push((operand, self.element_type(operand)));
            Ok(TreeNodeRecursion::Continue)
        })?;
        let has_operand = |test: fn(&DataType) -> bool| operands.iter().any(|(_, kind)| test(kind));
        let needs_instants = needs_instants(expr, &kind, has_operand(is_timestamp));
        let reads_texts = needs_instants || is_timestamp(&kind) || has_operand(is_timestamp) && !kind.is_string();
        let (mut times, mut lacks_zone) = (Times::default(), false);
        for (operand, operand_kind) in &operands {
            let traced = self.trace(operand)?;
            lacks_zone |= traced.instants && matches!(operand_kind, DataType::Timestamp(_, None));
            times = times.and(traced);
            if reads_texts && operand_kind.is_string() {
                times = times.and(*self.texts.entry(operand).or_default());
            }
        }
        if times.local && self.zone != InputZone::Utc && (times.instants && !kind.is_string() || needs_instants) {
            return plan_err!(
                "a time without a zone would be taken as UTC in {}: if it is, say --time-zone UTC, and otherwise write \
                 CAST(t AS varchar) AT TIME ZONE 'its zone'",
                expr.human_display()
            );
        }
        // Beside a time in another zone, SQL takes a time without a zone to be in that zone.
        if (lacks_zone || times.local) && has_operand(is_local_time) && !kind.is_string() {
            return zone_is_missing();
        }
        if kind.is_string() && lacks_zone && self.zone == InputZone::Other {
            return plan_err!("a time in UTC would lose its zone in {}: add AT TIME ZONE 'UTC'", expr.human_display());
        }
        let drops_zone = is_cast(expr) || function_name(expr) == "to_local_time";
        Ok(match kind {
            DataType::Date32 | DataType::Date64 if self.zone == InputZone::Other => LOCAL,
            _ if !is_timestamp(&kind) => Times::default(),
            DataType::Timestamp(_, Some(_)) => INSTANTS,
            _ if matches!(expr, Expr::Column(_)) || has_operand(DataType::is_nested) => LOCAL,
            _ if drops_zone && has_operand(is_local_time) => LOCAL,
            _ if has_operand(|kind| kind.is_temporal() || kind.is_string() || kind.is_null()) => times,
            // From Unix time, or from the clock.
            _ => INSTANTS,
        })
    }

    /// Refuses a computed time without a zone, which the load's zone might shift. Chosen columns are local times.
    fn check_result(&self, result: &Expr) -> Result<()> {
        let is_computed = |part: &Expr| {
            let is_choice = matches!(part, Expr::Alias(_) | Expr::Column(_) | Expr::Literal(..));
            Ok(!is_choice && function_name(part) != "get_field")
        };
        let lacks_zone = matches!(self.element_type(result), DataType::Timestamp(_, None));
        if lacks_zone && self.zone != InputZone::Utc && result.exists(is_computed)? {
            return plan_err!(
                "the times that are computed for {:?} have no zone: add AT TIME ZONE 'UTC' if they come from Unix time or \
                 from times with an offset, and cast local times to varchar, to which the load's time zone applies",
                result.qualified_name().1
            );
        }
        Ok(())
    }

    /// The type of an expression, or of its elements if it is a list.
    fn element_type(&self, expr: &Expr) -> DataType {
        let mut kind = &expr.get_type(self.schema).unwrap_or(DataType::Null);
        loop {
            kind = match kind {
                DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => item.data_type(),
                DataType::Dictionary(_, values) => values,
                _ => return kind.clone(),
            };
        }
    }
}

/// Whether an expression of type `kind` takes the times among its operands as UTC without being told so.
fn needs_instants(expr: &Expr, kind: &DataType, has_timestamp: bool) -> bool {
    let is_epoch = |part: &Expr| part.as_literal().is_some_and(|part| part.to_string().eq_ignore_ascii_case("epoch"));
    match expr {
        // A cast to a timestamp with a zone is AT TIME ZONE.
        _ if is_cast(expr) => has_timestamp && kind.is_numeric(),
        Expr::ScalarFunction(call) if call.name() == "date_part" => call.args.first().is_some_and(is_epoch),
        _ => {
            matches!(kind, DataType::Timestamp(_, Some(_)))
                || ["to_unixtime", "to_iso8601"].contains(&function_name(expr))
        }
    }
}

fn is_timestamp(kind: &DataType) -> bool {
    matches!(kind, DataType::Timestamp(..))
}

fn is_cast(expr: &Expr) -> bool {
    matches!(expr, Expr::Cast(_) | Expr::TryCast(_))
}

fn function_name(expr: &Expr) -> &str {
    if let Expr::ScalarFunction(call) = expr { call.name() } else { "" }
}
