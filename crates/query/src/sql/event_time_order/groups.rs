//! Takes the forms of one instant for one value in `GROUP BY`, `DISTINCT`, set operations and `USING`.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, JoinConstraint, Result};
use datafusion::functions_aggregate::min_max::max;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Aggregate, Distinct, Expr, ExprSchemable, Join, LogicalPlan, Projection, ident};

use super::same_digits::check_together;
use super::{OrderEventTimes, instant};

impl OrderEventTimes {
    /// Rewrites a node that puts equal values together. Its expressions must be rewritten already.
    pub(super) fn rewrite_groups(&self, plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        let has_time =
            |keys: &[Expr], input: &LogicalPlan| keys.iter().any(|key| self.is_event_time(key, input.schema()));
        let columns = |input: &LogicalPlan| input.schema().columns().into_iter().map(Expr::Column).collect::<Vec<_>>();
        match plan {
            LogicalPlan::Distinct(Distinct::All(input))
                if columns(&input)
                    .iter()
                    .any(|it| self.is_event_time(it, input.schema()) || self.nests_event_times(it, input.schema())) =>
            {
                let keys = columns(&input);
                let groups =
                    self.rewrite_groups(LogicalPlan::Aggregate(Aggregate::try_new(input, keys, Vec::new())?))?;
                Ok(Transformed::yes(groups.data))
            }
            LogicalPlan::Aggregate(aggregate) => {
                let aggregate = self.check_digits_of_groups(aggregate)?;
                if has_time(&aggregate.data.group_expr, &aggregate.data.input) {
                    return self.group_by_instants(aggregate.data).map(Transformed::yes);
                }
                aggregate.map_data(|aggregate| Ok(LogicalPlan::Aggregate(aggregate)))
            }
            LogicalPlan::Join(join) => self.join_on_instants(join)?.map_data(|join| Ok(LogicalPlan::Join(join))),
            LogicalPlan::RecursiveQuery(query) if query.is_distinct => {
                Ok(Transformed::yes(LogicalPlan::RecursiveQuery(self.check_digits_of_recursion(query)?)))
            }
            other => Ok(Transformed::no(other)),
        }
    }

    /// A group shows the greatest of its texts, which is the text with the fewest digits.
    fn group_by_instants(&self, aggregate: Aggregate) -> Result<LogicalPlan> {
        let Aggregate { input, mut group_expr, mut aggr_expr, schema, .. } = aggregate;
        let mut outputs: Vec<Expr> = schema.columns().into_iter().map(Expr::Column).collect();
        for (index, key) in group_expr.iter_mut().enumerate() {
            if self.is_event_time(key, input.schema()) {
                let (time, text) = (key.clone().unalias(), format!("granary_text_{index}"));
                *key = instant(time.clone(), input.schema())?.alias(format!("granary_instant_{index}"));
                aggr_expr.push(max(time).alias(&text));
                let Column { relation, name, .. } = Column::from(schema.qualified_field(index));
                outputs[index] = ident(text).alias_qualified(relation, name);
            }
        }
        let groups = LogicalPlan::Aggregate(Aggregate::try_new(input, group_expr, aggr_expr)?);
        Ok(LogicalPlan::Projection(Projection::try_new(outputs, Arc::new(groups))?))
    }

    /// Before the optimizer has run, only `USING`, `INTERSECT` and `EXCEPT` have pairs of keys.
    fn join_on_instants(&self, mut join: Join) -> Result<Transformed<Join>> {
        let (of_left, of_right, mut is_changed) = (join.left.schema(), join.right.schema(), false);
        for (left, right) in &mut join.on {
            if (self.is_event_time(left, of_left) && right.get_type(of_right)?.is_string())
                || (self.is_event_time(right, of_right) && left.get_type(of_left)?.is_string())
            {
                (*left, *right) = (instant(left.clone(), of_left)?, instant(right.clone(), of_right)?);
                (join.join_constraint, is_changed) = (JoinConstraint::On, true);
            } else if self.nests_event_times(left, of_left) || self.nests_event_times(right, of_right) {
                check_together([left, right], &merge_schema(&[&join.left, &join.right]))?;
                (join.join_constraint, is_changed) = (JoinConstraint::On, true);
            }
        }
        Ok(Transformed::new_transformed(join, is_changed))
    }
}
