//! The table function `point_in_time_join` of SQL (`docs/guides/training-sets.md`).
//!
//! DataFusion's table functions take only constants and cannot wait for a table. So a statement is planned in steps:
//!
//! 1. `calls` reads the options of each call, and leaves its spine and its number in the statement.
//! 2. [`JoinFunction`] opens the tables of each call.
//! 3. DataFusion plans the statement, and `node` turns each call into a node of the logical plan, above its spine.
//! 4. That node becomes a [`PointInTimeJoinExec`](super::PointInTimeJoinExec).

mod calls;
mod node;

use std::sync::Arc;

use datafusion::execution::context::QueryPlanner;
use datafusion::execution::session_state::SessionState;
use datafusion::sql::parser::Statement;
use futures::future::BoxFuture;
use granary_types::ApiError;

use self::node::{CallPlanner, JoinQueryPlanner};
use super::environment::JoinEnvironment;
use super::output_names;
use super::plan::JoinPlan;
use super::request::{joined_groups, joins_of, note_uses, statement_of};
use crate::Error;
use crate::sql::{Session, SqlExtension};

/// The name of the function, and of its result if that has no alias.
const NAME: &str = "point_in_time_join";

/// Adds the function to SQL.
#[derive(Debug)]
pub(crate) struct JoinFunction(pub(crate) Arc<JoinEnvironment>);

impl SqlExtension for JoinFunction {
    fn query_planner(&self) -> Arc<dyn QueryPlanner + Send + Sync> {
        Arc::new(JoinQueryPlanner)
    }

    fn prepare<'a>(
        &'a self,
        session: &'a Session,
        state: &'a mut SessionState,
        statement: &'a mut Statement,
    ) -> BoxFuture<'a, Result<Vec<String>, Error>> {
        Box::pin(async move {
            let (calls, access) = (calls::extract(state, statement)?, session.access());
            let (joins_in_query, groups_max) = (calls.len(), self.0.groups_max);
            let (mut plans, mut group_count) = (Vec::new(), 0);
            for mut options in calls {
                (options.feature_service_version, options.joins) =
                    joins_of(access.caller(), access.visible(), &options)?;
                group_count += options.joins.len();
                if group_count > groups_max {
                    return Err(ApiError::invalid(format!("a query joins at most {groups_max} feature groups")).into());
                }
                let groups = joined_groups(access, &options.joins, options.only_written_by_cut_off, groups_max)?;
                note_uses(session, &options, &groups);
                let expressions = statement_of(access.visible(), &options);
                let mut plan =
                    JoinPlan::open(Arc::clone(&self.0), session.clone(), "sql", groups, options.cut_off_column).await?;
                plan.joins_in_query = joins_in_query;
                plans.push(plan.with_statement(expressions)?);
            }
            let computed = plans
                .iter()
                .filter_map(JoinPlan::statement)
                .flat_map(|it| &it.computed_features)
                .map(|it| it.name.clone());
            let columns = plans
                .iter()
                .flat_map(|plan| &plan.histories)
                .flat_map(output_names::possible)
                .chain(computed)
                .collect();
            if !plans.is_empty() {
                state.register_relation_planner(Arc::new(CallPlanner(plans)))?;
            }
            Ok(columns)
        })
    }
}
