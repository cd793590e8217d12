//! Hides each call with a lambda, such as `filter(words, w -> w <> '')`, inside of an ordinary function.
//!
//! DataFusion 55 gives a lambda's variable the index after the last column of its input, and keeps that index when it moves the
//! call to a wider input. The lambda then fails, or reads a column in place of its variable. Inside of the function the call has
//! an input of its own, which no optimization changes.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/24372>.

use std::cell::LazyCell;
use std::sync::Arc;

use arrow::array::{RecordBatch, RecordBatchOptions};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::execution_props::ExecutionProps;
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, LogicalPlan, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility, ident,
};
use datafusion::optimizer::AnalyzerRule;
use datafusion::optimizer::simplify_expressions::{ExprSimplifier, SimplifyContext};
use datafusion::physical_expr::{PhysicalExpr, create_physical_expr};

use crate::limits::values::budget::{Budget, ValueLimits};
use crate::limits::values::long_calls::invoke_lambda;
use crate::limits::values::rules::simplify_lambda;
use crate::plans::expressions::rewrite_expressions;

/// The analyzer rule. It must run last, because other rules do not see into the function.
#[derive(Debug)]
pub(crate) struct HideLambdas(pub(crate) ValueLimits);

impl AnalyzerRule for HideLambdas {
    fn analyze(&self, plan: LogicalPlan, options: &ConfigOptions) -> Result<LogicalPlan> {
        let has_lambda = |expr: &Expr| matches!(expr, Expr::HigherOrderFunction(_));
        let options = LazyCell::new(|| Arc::new(options.clone()));
        let budget = self.0.budget();
        rewrite_expressions(plan, &has_lambda, &|call, schema| {
            hide(call, schema, &options, &budget).map(Transformed::yes)
        })
    }

    fn name(&self) -> &'static str {
        "hide_lambdas"
    }
}

fn hide(call: Expr, schema: &DFSchema, options: &Arc<ConfigOptions>, budget: &Arc<Budget>) -> Result<Expr> {
    let volatility = if call.is_volatile() { Volatility::Volatile } else { Volatility::Immutable };
    let (mut arguments, mut fields) = (Vec::new(), Vec::new());
    let call = call.transform_down(|part| {
        if !comes_from_outside(&part) {
            return Ok(Transformed::no(part));
        }
        let name = format!("granary_argument_{}", fields.len());
        fields.push(Field::new(&name, part.get_type(schema)?, true));
        arguments.push(part);
        Ok(Transformed::new(ident(name), true, TreeNodeRecursion::Jump))
    })?;
    let input = Arc::new(DFSchema::try_from(Schema::new(fields))?);
    // Some functions, such as `coalesce`, only run in their simplified form.
    let context = SimplifyContext::builder().with_schema(Arc::clone(&input)).with_config_options(Arc::clone(options));
    let call = simplify_lambda(call.data, &ExprSimplifier::new(context.build()), budget)?;
    let mut properties = ExecutionProps::new();
    properties.config_options = Some(Arc::clone(options));
    let call = create_physical_expr(&call, &input, &properties, &PhysicalPlanningContext::default())?;
    let input = Arc::clone(input.inner());
    let signature =
        if arguments.is_empty() { Signature::nullary(volatility) } else { Signature::any(arguments.len(), volatility) };
    Ok(ScalarUDF::from(HiddenCall { call, input, signature }).call(arguments))
}

/// Whether an expression has its value from the query around it, as a column or `now()` has.
fn comes_from_outside(expr: &Expr) -> bool {
    match expr {
        Expr::ScalarFunction(call) => call.args.is_empty() && call.func.signature().volatility == Volatility::Stable,
        Expr::Column(_)
        | Expr::OuterReferenceColumn(..)
        | Expr::ScalarSubquery(_)
        | Expr::Exists(_)
        | Expr::InSubquery(_) => true,
        _ => false,
    }
}

#[derive(Debug, Eq)]
struct HiddenCall {
    call: Arc<dyn PhysicalExpr>,
    input: SchemaRef,
    signature: Signature,
}

impl PartialEq for HiddenCall {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.call, &other.call)
    }
}

impl std::hash::Hash for HiddenCall {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.call.hash(state);
    }
}

impl ScalarUDFImpl for HiddenCall {
    fn name(&self) -> &str {
        "granary_lambda"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        self.call.data_type(&self.input)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        invoke_lambda(&args, &|args| {
            let columns = args.args.iter().map(|value| value.to_array(args.number_rows)).collect::<Result<_>>()?;
            let options = RecordBatchOptions::new().with_row_count(Some(args.number_rows));
            self.call.evaluate(&RecordBatch::try_new_with_options(Arc::clone(&self.input), columns, &options)?)
        })
    }
}
