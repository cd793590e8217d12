//! Normalizes floats that are keys of `GROUP BY`, `PARTITION BY`, `DISTINCT`, `ORDER BY` and set operations, or that `nullif`, `CASE`, `IN`,
//! `ANY`, `IS DISTINCT FROM` or a function of arrays compares. That includes the floats inside of arrays, rows and maps.
//!
//! 0.0 and -0.0 are equal, and all NaNs should be. But DataFusion 55 compares the bits of floats in some plans. So
//! `count(DISTINCT x)` could change when another aggregate was added to the query, and a NaN was sorted before or after
//! all numbers, depending on its sign, which is not displayed. This analyzer rule wraps such keys in a function that
//! returns a single zero and a single NaN.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, NullEquality, Result, ScalarValue};
use datafusion::logical_expr::expr::{InList, InSubquery, ScalarFunction, SetComparison};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{
    Aggregate, BinaryExpr, Case, Distinct, Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder, Operator, ScalarUDF,
    SortExpr, Subquery, Window, cast,
};
use datafusion::optimizer::AnalyzerRule;

use crate::functions::floats::{Nan, has_floats, normalizing_function};
use crate::plans::expressions::{rewrite_expressions, with_same_name};

/// The functions that compare the bits of their arguments.
const COMPARING_FUNCTIONS: [&str; 16] = [
    "granary_arrays_equal",
    "arrays_overlap",
    "nullif",
    "contains",
    "array_has",
    "array_has_any",
    "array_has_all",
    "array_position",
    "array_positions",
    "array_distinct",
    "array_remove",
    "array_remove_all",
    "array_replace_all",
    "array_intersect",
    "array_except",
    "array_union",
];

const SUBQUERY_COLUMN: &str = "granary_compared";

/// The analyzer rule.
#[derive(Debug)]
pub(crate) struct NormalizeFloatKeys(Arc<ScalarUDF>);

impl NormalizeFloatKeys {
    pub(crate) fn new() -> Self {
        Self(Arc::new(normalizing_function(Nan::Highest)))
    }

    /// Wraps a key in the function if it has floats.
    fn key(&self, expr: Expr, schema: &DFSchema) -> Transformed<Expr> {
        if !expr.get_type(schema).is_ok_and(|kind| has_floats(&kind)) {
            return Transformed::no(expr);
        }
        Transformed::yes(Expr::ScalarFunction(ScalarFunction::new_udf(Arc::clone(&self.0), vec![expr])))
    }

    fn keys(&self, exprs: &mut [Expr], schema: &DFSchema) -> bool {
        let mut changed = false;
        for expr in exprs {
            let key = self.key(std::mem::take(expr), schema);
            changed |= key.transformed;
            *expr = key.data;
        }
        changed
    }

    fn sort_keys(&self, sorts: &mut [SortExpr], schema: &DFSchema) -> bool {
        let mut changed = false;
        for sort in sorts {
            changed |= self.keys(std::slice::from_mut(&mut sort.expr), schema);
        }
        changed
    }

    /// Normalizes the keys of DISTINCT and ordered aggregates and of window functions in an expression.
    fn nested_keys(&self, expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
        expr.transform_up(|mut expr| {
            let changed = match &mut expr {
                Expr::AggregateFunction(call) if call.params.distinct => self.keys(&mut call.params.args, schema),
                // `approx_distinct` does not support floats.
                Expr::AggregateFunction(call) if call.func.name() == "approx_distinct" => {
                    let is_float =
                        call.params.args.iter().all(|arg| arg.get_type(schema).is_ok_and(|kind| kind.is_floating()));
                    let changed = is_float && self.keys(&mut call.params.args, schema);
                    if changed {
                        call.params.args.iter_mut().for_each(|arg| *arg = cast(std::mem::take(arg), DataType::Utf8));
                    }
                    changed
                }
                Expr::AggregateFunction(call) => self.sort_keys(&mut call.params.order_by, schema),
                Expr::WindowFunction(call) => {
                    let distinct = call.params.distinct && self.keys(&mut call.params.args, schema);
                    let ordered = self.sort_keys(&mut call.params.order_by, schema);
                    self.keys(&mut call.params.partition_by, schema) || ordered || distinct
                }
                _ => false,
            };
            Ok(if changed { Transformed::yes(expr) } else { Transformed::no(expr) })
        })
    }

    /// Normalizes the floats that an expression compares.
    fn operands(&self, mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
        let operands: Vec<&mut Expr> = match &mut expr {
            Expr::ScalarFunction(call) => call.args.iter_mut().collect(),
            Expr::Case(Case { expr: Some(value), when_then_expr, .. }) => {
                when_then_expr.iter_mut().map(|(when, _)| &mut **when).chain([&mut **value]).collect()
            }
            Expr::InList(InList { expr: value, list, .. }) => list.iter_mut().chain([&mut **value]).collect(),
            Expr::InSubquery(InSubquery { expr: value, subquery, .. })
            | Expr::SetComparison(SetComparison { expr: value, subquery, .. }) => {
                apply_to_floats_of(subquery, &self.0)?;
                vec![value]
            }
            // The other comparisons of plain floats are planned by `compare_floats`.
            Expr::BinaryExpr(BinaryExpr { left, op, right })
                if matches!(op, Operator::IsDistinctFrom | Operator::IsNotDistinctFrom)
                    || left.get_type(schema).is_ok_and(|kind| kind.is_nested()) =>
            {
                vec![left, right]
            }
            _ => Vec::new(),
        };
        let mut changed = false;
        for operand in operands {
            // A list of literals is faster than a list of calls.
            let is_normal =
                matches!(operand, Expr::Literal(ScalarValue::Float64(Some(number)), _) if number.is_normal());
            if !is_normal && operand.get_type(schema).is_ok_and(|kind| has_floats(&kind)) {
                *operand = self.0.call(vec![std::mem::take(operand)]);
                changed = true;
            }
        }
        Ok(Transformed::new_transformed(expr, changed))
    }

    fn rewrite_node(&self, plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        let names = NamePreserver::new(&plan);
        match plan {
            LogicalPlan::Aggregate(Aggregate { input, mut group_expr, mut aggr_expr, schema, .. }) => {
                let mut changed = false;
                for group in &mut group_expr {
                    let key = with_same_name(std::mem::take(group), &names, &|key| Ok(self.key(key, input.schema())))?;
                    changed |= key.transformed;
                    *group = key.data;
                }
                changed |= self.all_nested_keys(&mut aggr_expr, input.schema(), &names)?;
                Ok(if changed {
                    Transformed::yes(LogicalPlan::Aggregate(Aggregate::try_new(input, group_expr, aggr_expr)?))
                } else {
                    let same = Aggregate::try_new_with_schema(input, group_expr, aggr_expr, schema)?;
                    Transformed::no(LogicalPlan::Aggregate(same))
                })
            }
            LogicalPlan::Window(Window { input, mut window_expr, schema }) => {
                if self.all_nested_keys(&mut window_expr, input.schema(), &names)? {
                    return Ok(Transformed::yes(LogicalPlan::Window(Window::try_new(window_expr, input)?)));
                }
                Ok(Transformed::no(LogicalPlan::Window(Window { input, window_expr, schema })))
            }
            LogicalPlan::Sort(mut sort) => {
                let changed = self.sort_keys(&mut sort.expr, sort.input.schema());
                let plan = LogicalPlan::Sort(sort);
                Ok(if changed { Transformed::yes(plan) } else { Transformed::no(plan) })
            }
            LogicalPlan::Join(mut join) if join.null_equality == NullEquality::NullEqualsNull => {
                let mut changed = false;
                for (left, right) in &mut join.on {
                    changed |= self.keys(std::slice::from_mut(left), join.left.schema());
                    changed |= self.keys(std::slice::from_mut(right), join.right.schema());
                }
                Ok(Transformed::new_transformed(LogicalPlan::Join(join), changed))
            }
            LogicalPlan::Distinct(Distinct::All(input))
                if input.schema().fields().iter().any(|field| has_floats(field.data_type())) =>
            {
                let columns = input.schema().columns().into_iter().map(|column| {
                    let key = self.key(Expr::Column(column.clone()), input.schema());
                    if key.transformed { key.data.alias_qualified(column.relation, column.name) } else { key.data }
                });
                let columns: Vec<Expr> = columns.collect();
                let keys = LogicalPlanBuilder::from(Arc::unwrap_or_clone(input)).project(columns)?.build()?;
                Ok(Transformed::yes(LogicalPlan::Distinct(Distinct::All(Arc::new(keys)))))
            }
            other => Ok(Transformed::no(other)),
        }
    }

    fn all_nested_keys(&self, exprs: &mut [Expr], schema: &DFSchema, names: &NamePreserver) -> Result<bool> {
        let mut changed = false;
        for expr in exprs {
            let name = names.save(expr);
            let rewritten = self.nested_keys(std::mem::take(expr), schema)?;
            changed |= rewritten.transformed;
            *expr = if rewritten.transformed { name.restore(rewritten.data) } else { rewritten.data };
        }
        Ok(changed)
    }
}

impl AnalyzerRule for NormalizeFloatKeys {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let compares = |expr: &Expr| match expr {
            Expr::ScalarFunction(call) => COMPARING_FUNCTIONS.contains(&call.name()),
            // Finding the types of long chains of operators would be slow.
            Expr::BinaryExpr(it) => it.op.negate().is_some() && !matches!(*it.left, Expr::BinaryExpr(_)),
            Expr::Case(case) => case.expr.is_some(),
            other => matches!(other, Expr::InList(_) | Expr::InSubquery(_) | Expr::SetComparison(_)),
        };
        let plan = rewrite_expressions(plan, &compares, &|expr, schema| self.operands(expr, schema))?;
        Ok(plan.transform_up_with_subqueries(|plan| self.rewrite_node(plan))?.data)
    }

    fn name(&self) -> &str {
        "normalize_float_keys"
    }
}

/// Applies a function to the column of a subquery, if that column has floats.
///
/// # Errors
/// When the function does not take the column.
pub(crate) fn apply_to_floats_of(subquery: &mut Subquery, function: &ScalarUDF) -> Result<()> {
    let (relation, field) = subquery.subquery.schema().qualified_field(0);
    if has_floats(field.data_type()) {
        let column = function.call(vec![Expr::Column((relation, field).into())]).alias(SUBQUERY_COLUMN);
        subquery.subquery =
            Arc::new(LogicalPlanBuilder::from(Arc::clone(&subquery.subquery)).project([column])?.build()?);
    }
    Ok(())
}
