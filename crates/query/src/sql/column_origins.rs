//! Finds the columns of a query's result that are renamed columns of its tables.

use std::collections::BTreeMap;

use datafusion::logical_expr::{Distinct, Expr, JoinType, LogicalPlan};

/// By the name of each such column, its name in the table.
pub(super) fn renamed_columns(plan: &LogicalPlan) -> BTreeMap<String, String> {
    let columns = plan.schema().fields().iter().enumerate().map(|(index, field)| (field.name(), origin(plan, index)));
    columns.filter(|(name, origin)| name != origin).map(|(name, origin)| (name.clone(), origin.clone())).collect()
}

/// The name of a column in the lowest step that has its values.
fn origin(mut plan: &LogicalPlan, mut index: usize) -> &String {
    while let Some(below) = source_of(plan, index) {
        (plan, index) = below;
    }
    plan.schema().field(index).name()
}

/// The input and the column from which a step takes a column unchanged.
fn source_of(plan: &LogicalPlan, index: usize) -> Option<(&LogicalPlan, usize)> {
    let input = *plan.inputs().first()?;
    let width = input.schema().fields().len();
    let of_expression = |expression: &Expr| {
        Some((input, input.schema().maybe_index_of_column(expression.clone().unalias_nested().data.try_as_col()?)?))
    };
    match plan {
        LogicalPlan::Projection(step) => of_expression(&step.expr[index]),
        LogicalPlan::Aggregate(step) => of_expression(step.group_expr.get(index)?),
        LogicalPlan::Join(step)
            if !matches!(step.join_type, JoinType::Inner | JoinType::Left | JoinType::Right | JoinType::Full) =>
        {
            None
        }
        LogicalPlan::Join(step) if index >= width => Some((&step.right, index - width)),
        LogicalPlan::Distinct(Distinct::All(_))
        | LogicalPlan::Filter(_)
        | LogicalPlan::Join(_)
        | LogicalPlan::Limit(_)
        | LogicalPlan::Sort(_)
        | LogicalPlan::SubqueryAlias(_)
        | LogicalPlan::Window(_) => (index < width).then_some((input, index)),
        _ => None,
    }
}
