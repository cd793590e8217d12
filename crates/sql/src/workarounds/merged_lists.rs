//! Keeps two `IN` lists of one value apart.
//!
//! DataFusion 55 intersects and subtracts such lists as if their items were different constants and the value were never null.
//! So `n IN (1, 3) AND n NOT IN (m, 5)` keeps 3 although `m` is 3, and `n NOT IN (1) OR n NOT IN (2)` is true for null. This
//! analyzer rule passes a list through a function that changes nothing, unless the list may be merged: it has only constants,
//! and stands in a condition where null and false mean the same. Such lists still skip files.
//!
//! Upstream: <https://github.com/apache/datafusion/pull/24258>.

use std::sync::{Arc, LazyLock};

use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{BinaryExpr, Cast, Expr, LogicalPlan, Operator, ScalarUDF, Volatility};
use datafusion::optimizer::AnalyzerRule;

use crate::plans::computed_column::function;

/// One instance, so that equal lists stay equal.
static SAME: LazyLock<ScalarUDF> = LazyLock::new(|| {
    function("granary_same", (DataType::Boolean, DataType::Boolean), Volatility::Immutable, |it| Ok(Arc::clone(it)))
});

/// The analyzer rule. It must run after the coercion of types.
#[derive(Debug)]
pub(crate) struct HideLists;

/// Where an expression stands.
#[derive(Clone, Copy, PartialEq)]
enum Place {
    /// In a condition of a filter or a join, below nothing but `AND`.
    Condition,
    /// In such a condition, below `OR`.
    Alternative,
    /// Where null differs from false.
    Value,
}

impl AnalyzerRule for HideLists {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let rewrite = |plan: LogicalPlan| {
            let names = NamePreserver::new(&plan);
            let place = if matches!(plan, LogicalPlan::Filter(_) | LogicalPlan::Join(_)) {
                Place::Condition
            } else {
                Place::Value
            };
            let mut hide_in = |expr: Expr| {
                let name = names.save(&expr);
                Ok(hide_lists(expr, place)?.update_data(|expr| name.restore(expr)))
            };
            plan.map_expressions(|expr| match expr {
                Expr::GroupingSet(_) => expr.map_children(&mut hide_in),
                _ => hide_in(expr),
            })
        };
        Ok(plan.transform_up_with_subqueries(rewrite)?.data)
    }

    fn name(&self) -> &'static str {
        "hide_lists"
    }
}

fn hide_lists(expr: Expr, place: Place) -> Result<Transformed<Expr>> {
    let (inner, must_hide) = match &expr {
        Expr::InList(list) => {
            let may_merge = place == Place::Condition || (place == Place::Alternative && !list.negated);
            (Place::Value, !(may_merge && list.list.iter().all(is_plain_constant)))
        }
        Expr::BinaryExpr(BinaryExpr { op: Operator::And, .. }) => (place, false),
        Expr::BinaryExpr(BinaryExpr { op: Operator::Or, .. }) if place != Place::Value => (Place::Alternative, false),
        _ => (Place::Value, false),
    };
    let is_or = matches!(expr, Expr::BinaryExpr(BinaryExpr { op: Operator::Or, .. }));
    let expr = expr.map_children(|child| {
        let becomes_list = inner == Place::Value && !is_or && is_choice_of_constants(&child);
        hide_lists(child, inner).map(|child| hidden_if(becomes_list, child))
    })?;
    Ok(hidden_if(must_hide, expr))
}

fn hidden_if(must_hide: bool, expr: Transformed<Expr>) -> Transformed<Expr> {
    if !must_hide {
        return expr;
    }
    Transformed::yes(SAME.call(vec![expr.data]))
}

/// Floats are not plain, because 0 and -0 are equal and count as different items.
fn is_plain_constant(item: &Expr) -> bool {
    match item {
        Expr::Literal(value, _) => !value.is_null() && !value.data_type().is_floating(),
        Expr::Cast(Cast { expr, field }) => !field.data_type().is_floating() && is_plain_constant(expr),
        _ => false,
    }
}

/// Whether this may be `n = 1 OR n = 2`, of which DataFusion makes a list.
fn is_choice_of_constants(expr: &Expr) -> bool {
    let is_equality = |side: &Expr| match side {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) => {
            !left.any_column_refs() || !right.any_column_refs()
        }
        _ => false,
    };
    matches!(expr, Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) if is_equality(left) || is_equality(right))
}
