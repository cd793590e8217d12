//! Converts a decimal to a double where it meets a float, as Trino, DuckDB and PostgreSQL do.
//!
//! DataFusion 55 converts the float to a decimal with 15 digits after the point, except in arithmetic. So `coalesce(p_value, price)`
//! and a `UNION` turn 1e-20 into 0, a decimal 0 is not less than 1e-20, and NaN is an error.
//!
//! A literal such as `123.45` is a double here. If it is cast to a decimal or compared with one, it keeps the digits that were written.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/14272>.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion, TreeNodeRewriter};
use datafusion::common::utils::{base_type, coerced_type_with_base_type_only};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::{InSubquery, SetComparison};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    BinaryExpr, Cast, Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder, TryCast, Union, Values, cast, lit,
};
use datafusion::optimizer::AnalyzerRule;
use datafusion::optimizer::analyzer::type_coercion::TypeCoercionRewriter;

use crate::plans::expressions::with_same_name;
use crate::refusals::comparison_check::COMPARING;

/// The type that DataFusion gives to a double.
const DOUBLE_AS_DECIMAL: DataType = DataType::Decimal128(30, 15);
const DIGITS_MAX: usize = 38;

/// The analyzer rule. It must run directly before the coercion of types. It coerces as it goes, because the type of an operand
/// such as `CASE` is not known before.
#[derive(Debug)]
pub(crate) struct PreferDoubles;

impl AnalyzerRule for PreferDoubles {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        if !has_decimals(&plan)? {
            return Ok(plan);
        }
        Ok(plan.transform_up_with_subqueries(|node| coerce_node(node).map(Transformed::yes))?.data)
    }

    fn name(&self) -> &'static str {
        "prefer_doubles"
    }
}

fn is_decimal(kind: &DataType) -> bool {
    base_type(kind).is_decimal()
}

fn is_float(kind: &DataType) -> bool {
    base_type(kind).is_floating()
}

fn has_decimals(plan: &LogicalPlan) -> Result<bool> {
    let makes_decimal = |expr: &Expr| match expr {
        Expr::Cast(Cast { field, .. }) | Expr::TryCast(TryCast { field, .. }) => Ok(is_decimal(field.data_type())),
        Expr::Literal(value, _) => Ok(is_decimal(&value.data_type())),
        _ => Ok(false),
    };
    let stop_if = |found| if found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue };
    let search = plan.apply_with_subqueries(|node| {
        if node.schema().fields().iter().any(|field| is_decimal(field.data_type())) {
            return Ok(TreeNodeRecursion::Stop);
        }
        node.apply_expressions(|expr| expr.exists(makes_decimal).map(stop_if))
    });
    Ok(search? == TreeNodeRecursion::Stop)
}

fn coerce_node(node: LogicalPlan) -> Result<LogicalPlan> {
    let node = match node {
        LogicalPlan::Values(values) => restore_doubles(values)?,
        // The filters of a scan refer to no input.
        LogicalPlan::TableScan(_) => return Ok(node),
        other => other,
    };
    let (schema, names) = (merge_schema(&node.inputs()), NamePreserver::new(&node));
    let coerce =
        |expr| with_same_name(expr, &names, &|expr| expr.transform_up(|part| coerce_expression(part, &schema)));
    let mut node = node.map_expressions(coerce)?.data;
    match &mut node {
        LogicalPlan::Union(union) => align_columns(union)?,
        LogicalPlan::Join(join) => {
            for (left, right) in &mut join.on {
                let kinds = [left.get_type(join.left.schema())?, right.get_type(join.right.schema())?];
                if kinds.iter().any(is_float) {
                    *left = to_double(std::mem::take(left), &kinds[0]);
                    *right = to_double(std::mem::take(right), &kinds[1]);
                }
            }
        }
        _ => {}
    }
    TypeCoercionRewriter::new(&schema).coerce_plan(node)?.recompute_schema()
}

/// Coerces the operands of an expression. The operands' own operands are coerced already.
fn coerce_expression(mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let mut coercion = TypeCoercionRewriter::new(schema);
    match &mut expr {
        Expr::Cast(Cast { expr: value, field }) | Expr::TryCast(TryCast { expr: value, field }) => {
            if let Some(digits) = digits_of(value).filter(|_| field.data_type().is_decimal()) {
                **value = lit(digits);
            }
        }
        Expr::InSubquery(InSubquery { expr: value, subquery, .. })
        | Expr::SetComparison(SetComparison { expr: value, subquery, .. }) => {
            let kind = value.get_type(schema)?;
            if is_float(&kind) || is_float(subquery.subquery.schema().field(0).data_type()) {
                **value = to_double(std::mem::take(value), &kind);
                subquery.subquery = with_doubles(Arc::clone(&subquery.subquery), &[true])?;
            }
        }
        _ => {}
    }
    let kinds = operand_types(&expr, schema)?;
    if !kinds.iter().any(is_float) || !kinds.iter().any(is_decimal) {
        return coercion.f_up(expr);
    }
    let coerced = operand_types(&coercion.f_up(expr.clone())?.data, schema)?;
    if kinds.iter().zip(&coerced).any(|(before, after)| is_float(before) && is_decimal(after)) {
        expr = match with_decimal_literals(&expr, &kinds)? {
            Some(comparison) => comparison,
            None => {
                let mut kinds = kinds.iter();
                expr.map_children(|operand| Ok(Transformed::yes(to_double(operand, kinds.next().expect("one each")))))?
                    .data
            }
        };
    }
    coercion.f_up(expr)
}

fn operand_types(expr: &Expr, schema: &DFSchema) -> Result<Vec<DataType>> {
    let mut kinds = Vec::new();
    expr.apply_children(|operand| {
        kinds.push(operand.get_type(schema).unwrap_or(DataType::Null));
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(kinds)
}

/// The shortest digits that give a literal double, without an exponent.
fn digits_of(expr: &Expr) -> Option<String> {
    let Expr::Literal(ScalarValue::Float64(Some(number)), _) = expr else { return None };
    Some(number.to_string()).filter(|digits| number.is_finite() && digits.len() <= DIGITS_MAX)
}

/// The comparison with decimals in place of its doubles, if these are all literals, and one type of decimals has room for all operands.
fn with_decimal_literals(expr: &Expr, kinds: &[DataType]) -> Result<Option<Expr>> {
    let compares = match expr {
        Expr::BinaryExpr(BinaryExpr { op, .. }) => COMPARING.contains(op),
        other => matches!(other, Expr::Between(_) | Expr::InList(_)),
    };
    let (mut kinds, mut before_point, mut after_point, mut is_exact) = (kinds.iter(), 0, 0, compares);
    let comparison = expr.clone().map_children(|operand| {
        let (operand, before, after) = match (kinds.next(), digits_of(&operand)) {
            (_, Some(digits)) => {
                let (before, after) = digits.split_once('.').map_or((digits.len(), 0), |it| (it.0.len(), it.1.len()));
                (cast(lit(digits), DataType::Decimal128((before + after) as u8, after as i8)), before, after)
            }
            (Some(DataType::Decimal128(precision, scale)), _) => {
                let after = usize::from(scale.unsigned_abs());
                (operand, usize::from(*precision).saturating_sub(after), after)
            }
            (kind, _) => {
                is_exact &= !kind.is_some_and(is_float);
                (operand, 0, 0)
            }
        };
        (before_point, after_point) = (before_point.max(before), after_point.max(after));
        Ok(Transformed::yes(operand))
    })?;
    Ok((is_exact && before_point + after_point <= DIGITS_MAX).then_some(comparison.data))
}

/// Casts a decimal, or an array of decimals. Other values stay as they are.
fn to_double(expr: Expr, kind: &DataType) -> Expr {
    if is_decimal(kind) { cast(expr, coerced_type_with_base_type_only(kind, &DataType::Float64, None)) } else { expr }
}

/// Casts the decimals in those columns of a union in which an input has floats.
fn align_columns(union: &mut Union) -> Result<()> {
    let has_float = |column| union.inputs.iter().any(|input| is_float(input.schema().field(column).data_type()));
    let columns: Vec<bool> = (0..union.schema.fields().len()).map(has_float).collect();
    for input in &mut union.inputs {
        *input = with_doubles(Arc::clone(input), &columns)?;
    }
    // The coercion begins with the types that the union had when it was planned.
    union.schema = Union::try_new_with_loose_types(union.inputs.clone())?.schema;
    Ok(())
}

/// Casts the decimals in the columns for which `is_wanted` is true.
fn with_doubles(plan: Arc<LogicalPlan>, is_wanted: &[bool]) -> Result<Arc<LogicalPlan>> {
    let columns = || plan.schema().iter().zip(is_wanted);
    if !columns().any(|((_, field), is_wanted)| *is_wanted && is_decimal(field.data_type())) {
        return Ok(plan);
    }
    let columns: Vec<Expr> = columns()
        .map(|((table, field), is_wanted)| match Expr::Column((table, field).into()) {
            column if *is_wanted => to_double(column, field.data_type()).alias_qualified(table.cloned(), field.name()),
            column => column,
        })
        .collect();
    Ok(Arc::new(LogicalPlanBuilder::from(plan).project(columns)?.build()?))
}

/// The rows of `VALUES` get their casts while the statement is planned, so these casts are replaced.
fn restore_doubles(mut values: Values) -> Result<LogicalPlan> {
    let was_double = |value: &Expr| {
        matches!(value, Expr::Cast(Cast { expr, field }) if *field.data_type() == DOUBLE_AS_DECIMAL
            && expr.get_type(&DFSchema::empty()).is_ok_and(|kind| kind.is_floating()))
    };
    let has_double = |column: &usize| values.values.iter().any(|row| was_double(&row[*column]));
    let columns: Vec<usize> = (0..values.schema.fields().len()).filter(has_double).collect();
    if columns.is_empty() {
        return Ok(LogicalPlan::Values(values));
    }
    for row in &mut values.values {
        for column in &columns {
            let value = match std::mem::take(&mut row[*column]) {
                Expr::Cast(Cast { expr, field }) if *field.data_type() == DOUBLE_AS_DECIMAL => *expr,
                other => other,
            };
            row[*column] = cast(value, DataType::Float64);
        }
    }
    LogicalPlanBuilder::values(values.values)?.build()
}
