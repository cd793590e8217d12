//! Hides from `unnest` that a column of its input is unique.
//!
//! DataFusion 55 takes a key of `GROUP BY` for unique even after `unnest` has repeated its rows. It then drops a `DISTINCT`,
//! and keys of later sorts and groupings. This analyzer rule passes such columns through a function that changes nothing.
//!
//! Upstream: <https://github.com/apache/datafusion/pull/24787>.

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Column, Result};
use datafusion::logical_expr::{Expr, LogicalPlan, Projection};
use datafusion::optimizer::AnalyzerRule;

use crate::plans::computed_column::derive;

/// The analyzer rule. It must run before the coercion of types, which computes all schemas again.
#[derive(Debug)]
pub(crate) struct HideUnnestedKeys;

impl AnalyzerRule for HideUnnestedKeys {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let rewrite = |plan: LogicalPlan| match &plan {
            LogicalPlan::Unnest(unnest) if !unnest.input.schema().functional_dependencies().is_empty() => {
                plan.map_children(|input| without_keys(input).map(Transformed::yes))
            }
            _ => Ok(Transformed::no(plan)),
        };
        Ok(plan.transform_up_with_subqueries(rewrite)?.data)
    }

    fn name(&self) -> &'static str {
        "hide_unnested_keys"
    }
}

fn without_keys(input: LogicalPlan) -> Result<LogicalPlan> {
    let schema = Arc::clone(input.schema());
    let columns = schema.iter().enumerate().map(|(at, (table, field))| {
        let (column, kind) = (Expr::Column(Column::from((table, field))), field.data_type());
        if !schema.functional_dependencies().iter().any(|key| key.source_indices.contains(&at)) {
            return column;
        }
        let same = derive("granary_same", column, kind.clone(), kind.clone(), |values| Ok(Arc::clone(values)));
        same.alias_qualified(table.cloned(), field.name())
    });
    Projection::try_new(columns.collect(), Arc::new(input)).map(LogicalPlan::Projection)
}
