//! Keeps a computed item of an `IN` list from being taken for a constant.
//!
//! DataFusion 55 evaluates a list for no rows, and takes it for constant if each item then gives a single value. `CASE`, and with it
//! `coalesce`, can do so although it uses columns. This analyzer rule makes such an item give a value for each row.

use std::sync::{Arc, LazyLock};

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{Expr, LogicalPlan, ScalarUDF};
use datafusion::optimizer::AnalyzerRule;

use crate::sql::rewrite::expressions::rewrite_expressions;
use crate::trino::functions::udf::function;

/// Returns its first argument. The second is a column.
static FOR_EACH_ROW: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    function("granary_for_each_row", &[2], |_, types| Ok(types[0].clone()), |arguments| Ok(Arc::clone(&arguments[0])))
});

/// The analyzer rule. It must run after the coercion of types.
#[derive(Debug)]
pub(super) struct VaryListItems;

impl AnalyzerRule for VaryListItems {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        rewrite_expressions(plan, &|expr| matches!(expr, Expr::InList(it) if it.list.iter().any(is_computed)), &vary)
    }

    fn name(&self) -> &'static str {
        "vary_list_items"
    }
}

fn is_computed(item: &Expr) -> bool {
    !matches!(item, Expr::Column(_)) && (item.any_column_refs() || item.contains_outer())
}

fn vary(mut expr: Expr, _: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::InList(list) = &mut expr else { return Ok(Transformed::no(expr)) };
    for item in list.list.iter_mut().filter(|item| is_computed(item)) {
        let mut column = None;
        item.exists(|part| {
            column = matches!(part, Expr::Column(_) | Expr::OuterReferenceColumn(..)).then(|| part.clone());
            Ok(column.is_some())
        })?;
        *item = FOR_EACH_ROW.call([std::mem::take(item)].into_iter().chain(column).collect());
    }
    Ok(Transformed::yes(expr))
}
