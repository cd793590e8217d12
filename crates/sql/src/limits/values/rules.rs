//! The rules that put the checks of sizes into a plan.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result, plan_err};
use datafusion::logical_expr::expr::{HigherOrderFunction, ScalarFunction, WindowFunction};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::planner::{RelationPlanner, RelationPlannerContext, RelationPlanning};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    AggregateUDF, BinaryExpr, Cast, Expr, ExprSchemable, LogicalPlan, Operator, TryCast, WindowFunctionDefinition,
};
use datafusion::optimizer::simplify_expressions::{ExprSimplifier, SimplifyContext};
use datafusion::optimizer::{AnalyzerRule, OptimizerConfig, OptimizerRule};
use datafusion::sql::sqlparser::ast::{FunctionArg, FunctionArgExpr, ObjectName, TableFactor};

use super::budget::{Budget, ValueLimits};
use super::costs::Cost;
use super::functions::{Concat, Limited, SizeCheck, Use};
use super::patterns::PatternMatch;
use super::sizes::{SMALL_BYTES, can_be_large, fixed_bytes, scalar_bytes};
use super::windows::LimitedAggregate;
use crate::functions::arithmetic::Arithmetic;
use crate::functions::arithmetic::chain::Chain;
use crate::limits::inlined_size::copied_bytes;
use crate::plans::expressions::with_same_name;

/// The largest type of a fixed size, which has room for 8,192 doubles.
const FIXED_BYTES_MAX: usize = 64 << 10;
/// Smaller constants in a lambda are not checked. A lambda has a row for each element, so it has more rows than a batch.
const LAMBDA_SMALL_BYTES: usize = 32;
/// The longest separator of `string_agg`, which the memory pool may not count.
const SEPARATOR_BYTES_MAX: usize = 100;

/// As an analyzer rule it wraps calls, after their types are coerced. As an optimizer rule it wraps large constants, after
/// they are folded, and checks the copies of conditions, before they are pushed down.
#[derive(Debug)]
pub struct LimitValues(pub ValueLimits);

impl AnalyzerRule for LimitValues {
    fn name(&self) -> &'static str {
        "limit_values"
    }

    fn analyze(&self, plan: LogicalPlan, options: &ConfigOptions) -> Result<LogicalPlan> {
        let (budget, batch_rows) = (self.0.budget(), options.execution.batch_size.get());
        let is_candidate = |expr: &Expr| !matches!(expr, Expr::Column(_) | Expr::Alias(_) | Expr::Literal(..));
        let rewrite = |node: LogicalPlan| {
            if !has_expression(&node, &is_candidate)? {
                return Ok(Transformed::no(node));
            }
            let (schema, names) = (merge_schema(&node.inputs()), NamePreserver::new(&node));
            let calls = CallLimiter { budget: &budget, schema: &schema, batch_rows };
            node.map_expressions(|expr| with_same_name(expr, &names, &|expr| calls.rewrite(expr)))
        };
        Ok(plan.transform_up_with_subqueries(rewrite)?.data)
    }
}

impl OptimizerRule for LimitValues {
    fn name(&self) -> &'static str {
        "limit_constants"
    }

    fn rewrite(&self, plan: LogicalPlan, _: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let budget = self.0.budget();
        budget.account().check_plan(copied_bytes(&plan)?)?;
        plan.transform_up_with_subqueries(|node| {
            if matches!(node, LogicalPlan::Values(_) | LogicalPlan::TableScan(_))
                || !has_expression(&node, &|expr| is_large_constant(expr, SEPARATOR_BYTES_MAX))?
            {
                return Ok(Transformed::no(node));
            }
            let names = NamePreserver::new(&node);
            node.map_expressions(|expr| {
                with_same_name(expr, &names, &|expr| limit_constants(expr, SMALL_BYTES, &budget))
            })
        })
    }
}

fn has_expression(node: &LogicalPlan, is_wanted: &dyn Fn(&Expr) -> bool) -> Result<bool> {
    let found = |expr: &Expr| expr.exists(|part| Ok(is_wanted(part)));
    let search = node.apply_expressions(|expr| {
        Ok(if found(expr)? { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })?;
    Ok(search == TreeNodeRecursion::Stop)
}

/// Wraps the calls in the expressions over one input.
struct CallLimiter<'a> {
    budget: &'a Arc<Budget>,
    schema: &'a DFSchema,
    batch_rows: usize,
}

impl CallLimiter<'_> {
    fn rewrite(&self, expr: Expr) -> Result<Transformed<Expr>> {
        expr.transform_down_up(|part| Ok(self.flatten_concat(part)), |part| self.limit(part))
    }

    /// Makes one call of a chain of `||`, so that its intermediate results are neither computed nor charged.
    fn flatten_concat(&self, expr: Expr) -> Transformed<Expr> {
        let is_concat = |expr: &Expr| match expr {
            Expr::BinaryExpr(BinaryExpr { op: Operator::StringConcat, right, .. }) => {
                right.get_type(self.schema).is_ok_and(|kind| kind == DataType::Utf8)
            }
            _ => false,
        };
        if !is_concat(&expr) {
            return Transformed::no(expr);
        }
        // Both sides of the operator were coerced to the same type.
        let (mut pending, mut operands) = (vec![expr], Vec::new());
        while let Some(next) = pending.pop() {
            match next {
                Expr::BinaryExpr(BinaryExpr { left, op: Operator::StringConcat, right }) => {
                    pending.extend([*right, *left])
                }
                operand => operands.push(operand),
            }
        }
        Transformed::yes(Concat::function().call(operands))
    }

    fn limit(&self, expr: Expr) -> Result<Transformed<Expr>> {
        let expr = PatternMatch::replace(&expr).unwrap_or(expr);
        let kind = match &expr {
            Expr::ScalarFunction(call) if !is_exempt(call) && Cost::of(call.name(), &call.args).is_some() => None,
            Expr::Cast(Cast { field, .. }) | Expr::TryCast(TryCast { field, .. }) => Some(field.data_type().clone()),
            Expr::ScalarFunction(call) if !is_exempt(call) => expr.get_type(self.schema).ok(),
            Expr::WindowFunction(_) => expr.get_type(self.schema).ok(),
            Expr::HigherOrderFunction(_) | Expr::BinaryExpr(BinaryExpr { op: Operator::StringConcat, .. }) => None,
            _ => return Ok(Transformed::no(expr)),
        };
        match kind {
            Some(kind) if !can_be_large(&kind) => return Ok(Transformed::no(expr)),
            Some(kind) if fixed_bytes(&kind) > FIXED_BYTES_MAX => {
                return plan_err!(
                    "a type of a fixed size is too large: bytes={} limit={FIXED_BYTES_MAX}",
                    fixed_bytes(&kind)
                );
            }
            _ => {}
        }
        Ok(Transformed::yes(match expr {
            Expr::ScalarFunction(call) => Limited::call(call.func, call.args, self.budget.account()),
            Expr::BinaryExpr(_) => SizeCheck::call(Use::Column, vec![expr], self.budget.account()),
            Expr::HigherOrderFunction(call) => Expr::HigherOrderFunction(self.limit_captures(call)?),
            Expr::WindowFunction(mut call) => {
                self.limit_window(&mut call);
                Expr::WindowFunction(call)
            }
            cast => return Ok(Transformed::no(cast)),
        }))
    }

    fn limit_window(&self, call: &mut WindowFunction) {
        let account = self.budget.account();
        if let WindowFunctionDefinition::AggregateUDF(function) = &mut call.fun {
            let limited = LimitedAggregate { function: Arc::clone(function), batch_rows: self.batch_rows, account };
            *function = Arc::new(AggregateUDF::from(limited));
        } else if let ("first_value" | "last_value" | "nth_value", Some(value)) =
            (call.fun.name(), call.params.args.first_mut())
        {
            *value = SizeCheck::call(Use::WindowArgument, vec![std::mem::take(value)], account);
        }
    }

    /// DataFusion copies each value that a lambda takes from outside for each element of the list.
    fn limit_captures(&self, mut call: HigherOrderFunction) -> Result<HigherOrderFunction> {
        if let [list, lambda @ Expr::Lambda(_)] = &mut call.args[..] {
            let mut arguments = vec![std::mem::take(list)];
            collect_captures(lambda, &[], &mut arguments)?;
            *list = SizeCheck::call(Use::LambdaInput, arguments, self.budget.account());
        }
        Ok(call)
    }
}

/// Whether a call stays as it is.
fn is_exempt(call: &ScalarFunction) -> bool {
    let function = call.func.inner();
    // Finding the type of each operator in a long sum would be slow. DataFusion recognizes the named functions by their types.
    function.is::<Arithmetic>()
        || function.is::<Chain>()
        || function.is::<Limited>()
        || function.is::<SizeCheck>()
        || matches!(call.name(), "get_field" | "input_file_name")
}

/// Adds the values that an expression takes from outside of the lambdas that have these parameters.
fn collect_captures(expr: &Expr, parameters: &[String], captures: &mut Vec<Expr>) -> Result<()> {
    let visit = |part: &Expr| {
        match part {
            Expr::Lambda(lambda) => {
                collect_captures(&lambda.body, &[parameters, &lambda.params[..]].concat(), captures)?
            }
            Expr::LambdaVariable(variable) if parameters.contains(&variable.name) => {}
            Expr::LambdaVariable(_) | Expr::Column(_) | Expr::OuterReferenceColumn(..) | Expr::ScalarSubquery(_) => {
                if !captures[1..].contains(part) {
                    captures.push(part.clone());
                }
            }
            _ => return Ok(TreeNodeRecursion::Continue),
        }
        Ok(TreeNodeRecursion::Jump)
    };
    expr.apply(visit).map(drop)
}

/// Whether an expression has one value for all rows, which may have more than `small_bytes`.
fn is_large_constant(expr: &Expr, small_bytes: usize) -> bool {
    match expr {
        Expr::Literal(value, _) => scalar_bytes(value).is_ok_and(|bytes| bytes > small_bytes),
        Expr::ScalarSubquery(query) => {
            query.outer_ref_columns.is_empty()
                && query.subquery.schema().fields().iter().any(|it| can_be_large(it.data_type()))
        }
        _ => false,
    }
}

/// Wraps the large constants that DataFusion would copy for each row.
fn limit_constants(expr: Expr, small_bytes: usize, budget: &Arc<Budget>) -> Result<Transformed<Expr>> {
    let wrap = |usage, expr: Expr| match usage {
        Some(usage) if is_large_constant(&expr, small_bytes) => {
            Transformed::yes(SizeCheck::call(usage, vec![expr], budget.account()))
        }
        _ => Transformed::no(expr),
    };
    let rewritten = expr.transform_up(|parent| {
        let usage = use_of_operands(&parent)?;
        parent.map_children(|operand| Ok(wrap(usage, operand)))
    })?;
    rewritten.transform_data(|root| Ok(wrap(Some(Use::Column), root)))
}

/// `None` if an expression does not copy its constant operands, or checks them itself.
fn use_of_operands(expr: &Expr) -> Result<Option<Use>> {
    let check_separator = |function: &str, arguments: &[Expr]| match arguments {
        [_, separator] if function == "string_agg" && is_large_constant(separator, SEPARATOR_BYTES_MAX) => {
            plan_err!("the separator of string_agg must be a constant of at most {SEPARATOR_BYTES_MAX} bytes")
        }
        _ => Ok(Some(Use::Column)),
    };
    Ok(match expr {
        Expr::BinaryExpr(BinaryExpr { op, .. }) if *op != Operator::StringConcat => None,
        Expr::InList(_) | Expr::Between(_) | Expr::Like(_) | Expr::SimilarTo(_) => None,
        Expr::ScalarFunction(call) if is_exempt(call) => None,
        Expr::ScalarFunction(_) => Some(Use::Argument),
        Expr::AggregateFunction(call) => check_separator(call.func.name(), &call.params.args)?,
        Expr::WindowFunction(call) => check_separator(call.fun.name(), &call.params.args)?,
        _ => Some(Use::Column),
    })
}

/// Simplifies a call with a lambda, and wraps its constants, which the optimizer does not see.
pub(crate) fn simplify_lambda(call: Expr, simplifier: &ExprSimplifier, budget: &Arc<Budget>) -> Result<Expr> {
    // The simplifier would run a lambda over a constant list before the lambda's constants are wrapped.
    let call = call.transform_up(|part| {
        let Expr::ScalarFunction(ScalarFunction { func, args }) = part else { return Ok(Transformed::no(part)) };
        let volatile = func.inner().downcast_ref::<SizeCheck>().map(SizeCheck::to_volatile);
        let replaced = volatile.or_else(|| func.inner().downcast_ref::<Limited>().map(Limited::for_lambda));
        Ok(Transformed::yes(Expr::ScalarFunction(ScalarFunction { func: replaced.unwrap_or(func), args })))
    })?;
    Ok(limit_constants(simplifier.simplify(call.data)?, LAMBDA_SMALL_BYTES, budget)?.data)
}

/// Refuses an expression that is computed while a statement is planned, and so before all rules, if its values are large.
pub(crate) fn check_constant(expr: Expr) -> Result<()> {
    if expr.exists(|part| Ok(matches!(part, Expr::HigherOrderFunction(_))))? {
        return plan_err!("the argument of a table function and the version of a table cannot have a lambda or TRY");
    }
    let (budget, schema) = (ValueLimits::of_constants().budget(), DFSchema::empty());
    // Without any time, `now()` would not be folded.
    let context = SimplifyContext::builder().with_query_execution_start_time(Some(chrono::DateTime::UNIX_EPOCH));
    let simplifier = ExprSimplifier::new(context.build());
    let calls = CallLimiter { budget: &budget, schema: &schema, batch_rows: 1 };
    simplifier.simplify(calls.rewrite(simplifier.coerce(expr, &schema)?)?.data)?;
    budget.check_no_refusal()
}

/// Applies [`check_constant`] to the arguments of DataFusion's table functions.
#[derive(Debug)]
pub(crate) struct CheckTableArguments;

impl RelationPlanner for CheckTableArguments {
    fn plan_relation(&self, table: TableFactor, context: &mut dyn RelationPlannerContext) -> Result<RelationPlanning> {
        let is_series = |name: &ObjectName| {
            let mut parts = name.0.iter().filter_map(|part| part.as_ident());
            parts.any(|part| matches!(part.value.to_lowercase().as_str(), "range" | "generate_series"))
        };
        let arguments: &[FunctionArg] = match &table {
            TableFactor::Table { name, args: Some(arguments), .. } if is_series(name) => &arguments.args,
            TableFactor::Function { name, args, .. } if is_series(name) => args,
            _ => &[],
        };
        for argument in arguments {
            if let FunctionArg::Unnamed(FunctionArgExpr::Expr(expr))
            | FunctionArg::Named { arg: FunctionArgExpr::Expr(expr), .. } = argument
            {
                let expr = context.sql_expr_to_logical_expr(expr.clone(), &DFSchema::empty())?;
                // DataFusion plans the argument again, which would take exponential time for nested subqueries.
                if expr.exists(|part| {
                    Ok(matches!(
                        part,
                        Expr::ScalarSubquery(_) | Expr::InSubquery(_) | Expr::Exists(_) | Expr::SetComparison(_)
                    ))
                })? {
                    return plan_err!("Arguments must be literals");
                }
                check_constant(expr)?;
            }
        }
        Ok(RelationPlanning::Original(Box::new(table)))
    }
}
