//! Bounds the copies that the optimizer makes of conditions, and of the definitions of columns.
//!
//! To push a condition or a sort key down to the tables, DataFusion puts the definition of each column in the place of the column, and
//! copies the result into each branch of a union. A column whose definition would be large is therefore computed once, in a
//! function through which nothing is pushed. What remains is measured in the parts of [`expanded_size`](super::expanded_size).

use std::collections::HashMap;
use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion, TreeNodeRewriter, TreeNodeVisitor};
use datafusion::error::Result;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{
    Aggregate, ColumnarValue, Expr, LogicalPlan, Projection, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF,
    ScalarUDFImpl, Signature, Volatility,
};
use datafusion::optimizer::AnalyzerRule;

use super::expanded_size::{Copying, PART_BYTES, check, raise};

/// A column is computed once if the definitions of other columns would add more parts to its own definition.
const INLINED_PARTS_MAX: usize = 1_000;

/// The analyzer rule. It runs after the workarounds have made their copies.
#[derive(Debug)]
pub(crate) struct LimitConditions;

impl AnalyzerRule for LimitConditions {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let mut size = ConditionSize::default();
        let plan = plan.rewrite_with_subqueries(&mut size)?.data;
        check(size.inlined, size.written).map(|()| plan)
    }

    fn name(&self) -> &'static str {
        "limit_conditions"
    }
}

/// About the memory that pushing down the conditions of a plan adds. It must be measured after constants were folded.
pub(crate) fn copied_bytes(plan: &LogicalPlan) -> Result<usize> {
    let mut size = ConditionSize::default();
    plan.visit_with_subqueries(&mut size)?;
    Ok(size.in_branches.saturating_sub(size.written).saturating_mul(PART_BYTES))
}

/// What a condition meets on its way down from a node.
#[derive(Default)]
struct Inputs {
    /// The sizes of the definitions of computed columns, by their names.
    definitions: HashMap<String, usize>,
    /// The branches of unions.
    branches: usize,
}

/// The size of the conditions of a plan, when they are pushed down to the tables, and have the definitions in place of the columns.
#[derive(Default)]
struct ConditionSize {
    /// For each node that is being visited, whether it is a union, and its visited inputs.
    open: Vec<(bool, Inputs)>,
    inlined: usize,
    /// The same, for all branches of unions.
    in_branches: usize,
    /// The size of the conditions and the definitions, each counted once.
    written: usize,
}

impl ConditionSize {
    fn enter(&mut self, node: &LogicalPlan) {
        self.open.push((matches!(node, LogicalPlan::Union(_)), Inputs::default()));
    }

    /// Returns the indexes of the columns of a projection to which more than `added_max` parts would be added. They count as computed once.
    fn leave(&mut self, node: &LogicalPlan, added_max: usize) -> Result<Vec<usize>> {
        let (_, Inputs { mut definitions, branches }) = self.open.pop().unwrap_or_default();
        let (branches, mut large) = (branches.max(1), Vec::new());
        let condition = match node {
            LogicalPlan::Filter(filter) => Some(&filter.predicate),
            LogicalPlan::Join(join) => join.filter.as_ref(),
            _ => None,
        };
        if let Some(condition) = condition {
            let (size, _) = self.measure(condition, &definitions)?;
            self.inlined = self.inlined.saturating_add(size);
            self.in_branches = self.in_branches.saturating_add(size.saturating_mul(branches));
        }
        // The keys of an aggregate are its first columns.
        if let LogicalPlan::Projection(Projection { expr, schema, .. })
        | LogicalPlan::Aggregate(Aggregate { group_expr: expr, schema, .. }) = node
        {
            let input = std::mem::take(&mut definitions);
            for (index, (expression, field)) in expr.iter().zip(schema.fields()).enumerate() {
                let (size, added) = self.measure(expression, &input)?;
                if added > added_max && matches!(node, LogicalPlan::Projection(_)) {
                    large.push(index);
                } else if size > 1 && !expression.is_volatile() {
                    raise(&mut definitions, field.name().clone(), size);
                }
            }
        }
        if let Some((is_union, parent)) = self.open.last_mut() {
            definitions.into_iter().for_each(|(name, size)| raise(&mut parent.definitions, name, size));
            parent.branches = if *is_union { parent.branches + branches } else { parent.branches.max(branches) };
        }
        Ok(large)
    }

    /// Returns the size of an expression with the definitions of its columns, and how much of that is not written in the expression.
    fn measure(&mut self, expression: &Expr, definitions: &HashMap<String, usize>) -> Result<(usize, usize)> {
        let mut size = InlinedSize { definitions, open: vec![Vec::new()], written: 0 };
        expression.visit(&mut size)?;
        self.written += size.written;
        Ok((size.open[0][0], size.open[0][0].saturating_sub(size.written)))
    }
}

impl TreeNodeVisitor<'_> for ConditionSize {
    type Node = LogicalPlan;

    fn f_down(&mut self, node: &LogicalPlan) -> Result<TreeNodeRecursion> {
        self.enter(node);
        Ok(TreeNodeRecursion::Continue)
    }

    fn f_up(&mut self, node: &LogicalPlan) -> Result<TreeNodeRecursion> {
        self.leave(node, usize::MAX).map(|_| TreeNodeRecursion::Continue)
    }
}

impl TreeNodeRewriter for ConditionSize {
    type Node = LogicalPlan;

    fn f_down(&mut self, node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        self.enter(&node);
        Ok(Transformed::no(node))
    }

    fn f_up(&mut self, mut node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        let large = self.leave(&node, INLINED_PARTS_MAX)?;
        let LogicalPlan::Projection(projection) = &mut node else { return Ok(Transformed::no(node)) };
        for index in &large {
            let expression = &mut projection.expr[*index];
            let name = NamePreserver::new_for_projection().save(expression);
            let once = ScalarUDF::from(ComputedOnce(Signature::any(1, Volatility::Volatile)));
            *expression = name.restore(once.call(vec![std::mem::take(expression).unalias()]));
        }
        Ok(Transformed::new_transformed(node, !large.is_empty()))
    }
}

/// The size of an expression that has the definitions in place of its columns.
struct InlinedSize<'a> {
    definitions: &'a HashMap<String, usize>,
    /// The sizes of the visited children of each expression that is being visited, after a list for the result.
    open: Vec<Vec<usize>>,
    /// The size without copies and definitions.
    written: usize,
}

impl TreeNodeVisitor<'_> for InlinedSize<'_> {
    type Node = Expr;

    fn f_down(&mut self, _: &Expr) -> Result<TreeNodeRecursion> {
        self.open.push(Vec::new());
        Ok(TreeNodeRecursion::Continue)
    }

    fn f_up(&mut self, expression: &Expr) -> Result<TreeNodeRecursion> {
        let children = self.open.pop().unwrap_or_default();
        let of_value = if let Expr::Literal(value, _) = expression { value.size() / PART_BYTES } else { 0 };
        let size = match expression {
            Expr::Column(column) => self.definitions.get(&column.name).copied().unwrap_or(1),
            Expr::Alias(_) => children[0],
            _ => Copying::of_planned(expression).size(&children).saturating_add(of_value),
        };
        self.written += 1 + of_value;
        self.open.last_mut().expect("there is a list for the result").push(size);
        Ok(TreeNodeRecursion::Continue)
    }
}

/// Returns its argument. It is declared volatile, because DataFusion does not copy the definition of such a column.
#[derive(Debug, PartialEq, Eq, Hash)]
struct ComputedOnce(Signature);

impl ScalarUDFImpl for ComputedOnce {
    fn name(&self) -> &'static str {
        "granary_once"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(arguments[0].clone())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        Ok(Arc::clone(&args.arg_fields[0]))
    }

    fn invoke_with_args(&self, mut call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Ok(call.args.swap_remove(0))
    }
}

#[cfg(test)]
mod tests {
    use datafusion::prelude::SessionContext;

    use super::*;

    async fn measured(sql: &str) -> (LogicalPlan, ConditionSize) {
        let (plan, mut size) = (SessionContext::new().state().create_logical_plan(sql).await, ConditionSize::default());
        (plan.expect("a plan").rewrite_with_subqueries(&mut size).expect("a size").data, size)
    }

    #[tokio::test]
    async fn a_condition_counts_with_the_definitions_of_its_columns_in_each_branch() {
        let computed = "SELECT coalesce(x, 0) AS x, y FROM (SELECT x + x AS x, y FROM (VALUES (1, 2)) AS t (x, y))";
        for (condition, parts) in [("y > 0", 3), ("x > 0", 10), (&format!("y::text > '{}'", "a".repeat(1_280)), 14)] {
            let (_, size) =
                measured(&format!("SELECT * FROM ({computed} UNION ALL {computed}) WHERE {condition}")).await;
            assert_eq!((size.inlined, size.in_branches), (parts, 2 * parts), "{condition}");
        }
    }

    #[tokio::test]
    async fn a_column_with_a_large_definition_is_computed_once() {
        for (terms, parts, is_once) in [(10, 201, false), (30, 3, true)] {
            let sum = vec!["x"; terms].join(" + ");
            let sql =
                format!("SELECT * FROM (SELECT {sum} AS x FROM (SELECT {sum} AS x FROM (SELECT 1 AS x))) WHERE x > 0");
            let (plan, size) = measured(&sql).await;
            assert_eq!((size.inlined, plan.to_string().contains("granary_once")), (parts, is_once));
        }
    }
}
