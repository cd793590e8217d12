//! Gives all sides of a `UNION` the names of its columns.
//!
//! If the optimizer of DataFusion 55 finds that only one side has rows, it selects the union's columns from that side by their names.
//! A side that has these names in another order then returns its columns swapped.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{Expr, LogicalPlan, Projection};
use datafusion::optimizer::AnalyzerRule;

/// The analyzer rule.
#[derive(Debug)]
pub(crate) struct RenameUnionSides;

impl AnalyzerRule for RenameUnionSides {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        Ok(plan.transform_up_with_subqueries(rename_sides)?.data)
    }

    fn name(&self) -> &'static str {
        "rename_union_sides"
    }
}

fn rename_sides(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Union(mut union) = node else { return Ok(Transformed::no(node)) };
    let names = union.schema.columns();
    for side in &mut union.inputs {
        let columns = side.schema().columns();
        if columns.iter().zip(&names).any(|(column, name)| column.name != name.name) {
            let renamed = columns.into_iter().zip(&names);
            let renamed =
                renamed.map(|(column, name)| Expr::Column(column).alias_qualified(name.relation.clone(), &name.name));
            *side = Arc::new(LogicalPlan::Projection(Projection::try_new(renamed.collect(), Arc::clone(side))?));
        }
    }
    Ok(Transformed::yes(LogicalPlan::Union(union)))
}
