//! Plans the query of a scheduled view for one run: with empty tables when the view is defined, and later with its inputs.
//!
//! The query has a catalog of its own, with only [`EventTable`]s that end at the run's end. So it cannot see a later event,
//! another table, or a feature that it did not read when it was defined.

use std::cell::OnceCell;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

use arrow::datatypes::{Field, FieldRef, Fields, Schema};
use datafusion::catalog::{CatalogProvider, MemoryCatalogProvider, MemorySchemaProvider, SchemaProvider};
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::common::{plan_datafusion_err, plan_err};
use datafusion::datasource::empty::EmptyTable;
use datafusion::error::Result;
use datafusion::execution::SessionState;
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{self, TableFactor, Value};
use futures::FutureExt;
use granary_offline_store::arrow_schema;
use granary_sql::functions::is_changing;
use granary_sql::limits::values::budget::ValueLimits;
use granary_sql::refusals::with_names;
use granary_sql::syntax::ast::{call, number, text};
use granary_sql::syntax::visitor::{Rewriter, rewrite_statement};
use granary_sql::{CATALOG, SCHEMA, native, workarounds};
use granary_types::computed::without_version;
use granary_types::{ApiError, FeatureGroup, FeatureGroupId, FeatureOrdinal, FeatureType};

use super::expression_state;
use crate::Error;
use crate::tables::event_table::{EventSource, EventTable, Reading, SECOND};
use crate::tables::table_name::{Content, TableName};

/// The longest query, which every process keeps with the catalog.
const QUERY_BYTES_MAX: usize = 64 << 10;

/// The key of a column's metadata with the type of its feature, where SQL has no such type. A column that a query passes
/// on keeps its metadata.
pub(crate) const FEATURE_TYPE: &str = "granary.feature_type";

/// A table of a query, and the features that the query sees of it.
pub(super) type Input = (Arc<EventSource>, Vec<FeatureOrdinal>);

/// The logical plan of a run, and its tables by their names in the plan.
pub(super) struct RunPlan {
    pub(super) plan: LogicalPlan,
    pub(super) tables: HashMap<String, Arc<EventTable>>,
}

/// Checks queries without any data.
#[derive(Debug, Default)]
pub struct QueryChecker(OnceCell<SessionState>);

/// What a query reads and returns.
pub(crate) struct QueryShape {
    pub(crate) columns: Fields,
    /// The indexes of the columns of the outermost `GROUP BY`, if the result has all of them.
    pub(crate) grouped_by: Option<Vec<usize>>,
    /// For each input, at least the features that the query reads.
    pub(crate) features: Vec<Vec<FeatureOrdinal>>,
}

impl QueryChecker {
    fn state(&self) -> &SessionState {
        self.0.get_or_init(|| expression_state(&ValueLimits::of_constants()).expect("queries have the same functions"))
    }

    /// The names of the groups and views that a query reads.
    pub(crate) fn input_names(&self, sql: &str) -> Result<BTreeSet<String>, Error> {
        let (_, tables) = parse(self.state(), sql, [0, 0])?;
        Ok(tables.iter().map(|name| TableName::parse(name).base.to_lowercase()).collect())
    }

    /// Refuses retentions under which the runs of a view would fail. `find` returns an input with its retention in seconds,
    /// where 0 is forever. A group that is no scheduled view passes.
    ///
    /// # Errors
    /// `Invalid`.
    pub fn check_retentions(
        &self,
        view: &FeatureGroup,
        find: &dyn Fn(FeatureGroupId) -> Option<(Arc<FeatureGroup>, u64)>,
    ) -> Result<(), Error> {
        let retention_of = |id| find(id).map(|(_, seconds)| seconds).filter(|seconds| *seconds > 0);
        let Some(schedule) =
            view.schedule.as_ref().filter(|it| it.direct_inputs().any(|it| retention_of(it.group).is_some()))
        else {
            return Ok(());
        };
        let inputs: Vec<_> = schedule
            .direct_inputs()
            .filter_map(|it| Some((empty_source(&find(it.group)?.0), it.features.clone())))
            .collect();
        let end = schedule.last_due(view.created_at_ms);
        let run = plan_run(self.state(), &schedule.query, [end - schedule.period(), end], &inputs)?;
        for (table, period) in scans(&RunPlan { plan: self.state().optimize(&run.plan)?, ..run })? {
            let group = &table.source.group;
            let ttl = group
                .ttl_seconds()
                .filter(|_| table.reading == Reading::Latest)
                .map(|ttl| end.saturating_sub_unsigned(ttl));
            let oldest = (period.start / SECOND).max(ttl.unwrap_or(i64::MIN));
            if retention_of(group.id)
                .is_some_and(|seconds| oldest <= schedule.due_at(end).saturating_sub_unsigned(seconds))
            {
                let message = format!(
                    "view {:?} reads more history of {:?} than its retention keeps: lengthen the retention, or limit \
                     the query by a condition such as granary_event_time >= $end - interval '28 days'",
                    view.short_reference(),
                    group.name
                );
                return Err(ApiError::invalid(message).into());
            }
        }
        Ok(())
    }

    /// Plans a query over the groups that [`Self::input_names`] has named.
    pub(crate) fn shape(&self, sql: &str, groups: &[Arc<FeatureGroup>]) -> Result<QueryShape, Error> {
        let state = self.state();
        let plan_with = |is_visible: &dyn Fn(&str) -> bool| {
            let visible = |group: &Arc<FeatureGroup>| {
                group.schema.features().iter().filter(|it| is_visible(&it.name)).map(|it| it.ordinal).collect()
            };
            let features: Vec<Vec<_>> = groups.iter().map(visible).collect();
            let inputs: Vec<_> = groups.iter().map(empty_source).zip(features.iter().cloned()).collect();
            plan_run(state, sql, [0, 0], &inputs).map(|run| (run.plan, features))
        };
        let (plan, all_features) = plan_with(&|_| true)?;
        let names = used_columns(&plan)?;
        // A query can also need a column that it does not read, as in `* EXCLUDE (a)`.
        let narrowed = plan_with(&|name| names.contains(name)).ok().filter(|(it, _)| it.schema() == plan.schema());
        let grouped_by = grouped_by(&plan);
        let analyzed = state.analyzer().execute_and_check(plan, state.config_options(), |_, _| {})?;
        Ok(QueryShape {
            columns: analyzed.schema().fields().clone(),
            grouped_by,
            features: narrowed.map_or(all_features, |(_, it)| it),
        })
    }
}

/// An input, with the event times that are read.
pub(super) type Scan = (Arc<EventTable>, Range<i64>);

pub(super) fn scans(run: &RunPlan) -> Result<Vec<Scan>, Error> {
    let mut scans = Vec::new();
    run.plan.apply_with_subqueries(|node| {
        if let LogicalPlan::TableScan(scan) = node
            && let Some(table) = run.tables.get(scan.table_name.table())
        {
            scans.push((Arc::clone(table), table.period_of(&scan.filters)));
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(scans)
}

fn empty_source(group: &Arc<FeatureGroup>) -> Arc<EventSource> {
    let with_type = |field: &FieldRef| {
        let declared =
            group.schema.by_name(field.name()).filter(|it| it.collection.is_some() || it.kind == FeatureType::Json);
        Field::clone(field).with_metadata(
            declared.iter().map(|it| (FEATURE_TYPE.to_owned(), it.type_name())).collect::<HashMap<_, _>>(),
        )
    };
    let schema = Schema::new(arrow_schema(group).fields().iter().map(with_type).collect::<Vec<_>>());
    Arc::new(EventSource::new(Arc::clone(group), Arc::new(EmptyTable::new(Arc::new(schema)))))
}

/// Plans the run from `$start` to `$end`, in seconds. Replaces the tables of `state`.
pub(super) fn plan_run(
    state: &SessionState,
    sql: &str,
    [start, end]: [i64; 2],
    inputs: &[Input],
) -> Result<RunPlan, Error> {
    let (mut statement, names) = parse(state, sql, [start, end])?;
    let (catalog, schema, mut tables) = (MemoryCatalogProvider::new(), MemorySchemaProvider::new(), HashMap::new());
    for name in names {
        let table = Arc::new(table_of(TableName::parse(&name), end, inputs)?);
        schema.register_table(name.clone(), Arc::clone(&table) as _)?;
        tables.insert(name, table);
    }
    catalog.register_schema(SCHEMA, Arc::new(schema))?;
    state.catalog_list().register_catalog(CATALOG.to_owned(), Arc::new(catalog));
    workarounds::repair_statement(&mut statement)?;
    with_names::check(&mut statement)?;
    let plan = native::plan(state, statement, &[]).now_or_never().expect("all tables are open")?;
    Ok(RunPlan { plan, tables })
}

fn table_of(name: TableName<'_>, end: i64, inputs: &[Input]) -> Result<EventTable> {
    let input = inputs.iter().find(|(source, _)| source.group.name.eq_ignore_ascii_case(without_version(name.base)));
    let (source, features) = input.ok_or_else(|| plan_datafusion_err!("'{}' is no input of the view", name.base))?;
    let last_run = source.group.schedule.as_ref().map(|view| view.due_at(view.end_until(end)) * SECOND);
    let (reading, period) = match (name.content, last_run) {
        (Content::Latest, None) => (Reading::Latest, i64::MIN..end * SECOND),
        (_, None) => (Reading::Events, i64::MIN..end * SECOND),
        (Content::Events, Some(time)) => (Reading::Events, i64::MIN..time + 1),
        (_, Some(time)) if source.group.ttl_seconds().is_some() => {
            (Reading::Latest, time..(time + 1).max(end * SECOND))
        }
        (_, Some(time)) => (Reading::Events, time..time + 1),
    };
    EventTable::new(Arc::clone(source), reading, period, Some(features))
}

/// Returns the statement with the values of its parameters, and the names of its tables.
fn parse(state: &SessionState, sql: &str, period: [i64; 2]) -> Result<(Statement, BTreeSet<String>), Error> {
    if sql.len() > QUERY_BYTES_MAX {
        return Err(plan_datafusion_err!("the query of a view has at most {QUERY_BYTES_MAX} bytes").into());
    }
    let (mut statement, mut parameters) =
        (native::parse(sql)?, Parameters { state, period, tables: HashSet::new(), result: Ok(()) });
    if !matches!(&statement, Statement::Statement(it) if matches!(**it, ast::Statement::Query(_))) {
        return Err(plan_datafusion_err!("expected a query, such as SELECT").into());
    }
    let _ = rewrite_statement(&mut statement, &mut parameters);
    parameters.result?;
    let mut names = BTreeSet::new();
    for reference in state.resolve_table_references(&statement)? {
        let TableName { content, as_of, .. } = TableName::parse(reference.table());
        let is_own =
            reference.catalog().is_none_or(|it| it == CATALOG) && reference.schema().is_none_or(|it| it == SCHEMA);
        if !is_own || as_of.is_some() || !matches!(content, Content::Rows | Content::Events | Content::Latest) {
            return Err(
                plan_datafusion_err!("a scheduled view cannot read '{reference}': name a group or a view").into()
            );
        }
        // The references include the names of table functions.
        names.extend(
            parameters.tables.contains(&reference.table().to_lowercase()).then(|| reference.table().to_owned()),
        );
    }
    Ok((statement, names))
}

/// Replaces `$start` and `$end`, and refuses the table functions that read other tables.
struct Parameters<'a> {
    state: &'a SessionState,
    period: [i64; 2],
    /// The names after `FROM` and `JOIN` that have no arguments, in lower case.
    tables: HashSet<String>,
    result: Result<()>,
}

impl Rewriter for Parameters<'_> {
    fn leave_expression(&mut self, expression: &mut ast::Expr) {
        let ast::Expr::Value(ast::ValueWithSpan { value: Value::Placeholder(name), span }) = &*expression else {
            return;
        };
        match ["$start", "$end"].iter().position(|known| known.eq_ignore_ascii_case(name)) {
            Some(index) => {
                *expression = call(
                    "arrow_cast",
                    vec![
                        number(&(self.period[index] * SECOND).to_string()),
                        text("Timestamp(Microsecond, Some(\"UTC\"))"),
                    ],
                )
            }
            None => self.result = plan_err!("expected $start or $end in place of {name}{}", span.start),
        }
    }

    fn leave_table(&mut self, table: &mut TableFactor) {
        let TableFactor::Table { name, args, .. } = table else { return };
        let name = name.0.last().and_then(|part| part.as_ident()).map(|it| it.value.to_lowercase()).unwrap_or_default();
        if args.is_none() {
            self.tables.insert(name);
        } else if !self.state.table_functions().contains_key(&name) {
            self.result = plan_err!(
                "'{name}' cannot be read like this: a scheduled view has events(group) and latest(group), but no \
                 time travel and no point_in_time_join"
            );
        }
    }
}

/// The names of all columns that a plan uses.
///
/// # Errors
/// For a function whose result can change, because a backfill would then differ from the runs that it stands for.
fn used_columns(plan: &LogicalPlan) -> Result<HashSet<String>> {
    let mut names: HashSet<_> = plan.schema().fields().iter().map(|field| field.name().clone()).collect();
    let mut visit = |node: &Expr| {
        match node {
            Expr::Column(column) | Expr::OuterReferenceColumn(_, column) => _ = names.insert(column.name.clone()),
            Expr::ScalarFunction(call) if is_changing(&call.func) => {
                return plan_err!(
                    "'{}' would differ each time that a run is made: the time of a run is $end",
                    call.name()
                );
            }
            _ => {}
        }
        Ok(TreeNodeRecursion::Continue)
    };
    plan.apply_with_subqueries(|node| node.apply_expressions(|expression| expression.apply(&mut visit)))?;
    Ok(names)
}

fn grouped_by(plan: &LogicalPlan) -> Option<Vec<usize>> {
    match plan {
        LogicalPlan::Aggregate(it) if it.group_expr.iter().any(|key| matches!(key, Expr::GroupingSet(_))) => None,
        LogicalPlan::Aggregate(it) => (!it.group_expr.is_empty()).then(|| (0..it.group_expr.len()).collect()),
        LogicalPlan::Projection(it) => {
            let index_of = |output: &Expr| {
                it.input.schema().maybe_index_of_column(output.clone().unalias_nested().data.try_as_col()?)
            };
            grouped_by(&it.input)?
                .into_iter()
                .map(|key| it.expr.iter().position(|output| index_of(output) == Some(key)))
                .collect()
        }
        LogicalPlan::Filter(_)
        | LogicalPlan::Window(_)
        | LogicalPlan::Sort(_)
        | LogicalPlan::Limit(_)
        | LogicalPlan::SubqueryAlias(_) => grouped_by(plan.inputs()[0]),
        _ => None,
    }
}
