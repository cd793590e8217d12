//! Works around DataFusion's slow planning of SELECTs with hundreds of columns.
//!
//! DataFusion compares the name of each item of a SELECT with all others, to find equal `UNNEST` calls
//! (`datafusion_sql::utils::push_projection_dedupl`). So the time to plan a query grows with the square of the number
//! of columns, and with 800 columns planning takes most of the query's time. DataFusion's pipe operators
//! (`FROM t |> WHERE … |> SELECT …`) create the same plan without these comparisons. So wide SELECTs are rewritten to
//! pipes before planning ([`to_pipe`]), and the plan is corrected afterwards ([`remove_pipe_traces`]):
//!
//! * A pipe must begin with a SELECT. It returns one row, which is joined with the tables, and is removed from the
//!   plan.
//! * The SELECT of a pipe does not support aggregates and window functions, and leaves them in its projection. The plan
//!   gets the nodes that compute them ([`add_missing_nodes`]).
//! * `GROUP BY` and `DISTINCT` are passed through the planner as a sort by that first row ([`group_by`]).

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use datafusion::common::Column;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::{
    Aggregate, Distinct, Expr as Planned, Join as PlannedJoin, JoinType, LogicalPlan, LogicalPlanBuilder, Projection,
    SortExpr,
};
use datafusion::sql::sqlparser::ast::{
    Distinct as SqlDistinct, ExcludeSelectItem, Expr, GroupByExpr, Ident, Join, JoinConstraint, JoinOperator,
    LimitClause, ObjectName, OrderBy, OrderByExpr, OrderByKind, OrderByOptions, PipeOperator, Query, Select,
    SelectItem, SetExpr, TableFactor, TableWithJoins, Value, ValueWithSpan, Values,
};

use crate::syntax::visitor::{Rewriter, rewrite_expression};

/// SELECTs with at least this many columns are rewritten.
pub(crate) const WIDE: usize = 64;

/// The column of the row with which a pipe begins.
const FIRST: &str = "granary_first_row";

/// Rewrites a wide SELECT, or each SELECT of a set operation, to a pipe. `outputs` has the output columns whose names
/// are unique. A query that has no equivalent pipe is not changed.
pub(crate) fn to_pipe(query: &mut Query, outputs: &HashSet<&str>) {
    if matches!(query.body.as_ref(), SetExpr::SetOperation { .. }) {
        return branches_to_pipes(&mut query.body);
    }
    let SetExpr::Select(select) = query.body.as_mut() else { return };
    if !query.pipe_operators.is_empty() || query.fetch.is_some() || !is_supported_by_pipes(select) {
        return;
    }
    let (Some(limit), Some(order)) =
        (limit_of(query.limit_clause.as_ref()), sort_keys(query.order_by.as_ref(), select, outputs))
    else {
        return;
    };
    let Some(groups) = group_by(select) else { return };
    query.limit_clause = None;
    let mut pipe: Vec<PipeOperator> = std::mem::take(&mut select.from).into_iter().map(joined).collect();
    pipe.extend(select.selection.take().map(|expr| PipeOperator::Where { expr }));
    select.group_by = GroupByExpr::Expressions(Vec::new(), Vec::new());
    select.distinct = None;
    pipe.extend(groups);
    let sort = match query.order_by.take().map(|order| order.kind) {
        Some(OrderByKind::Expressions(exprs)) => Some(PipeOperator::OrderBy { exprs }),
        _ => None,
    };
    let (before, after) = if order == SortKeys::TableColumns { (sort, None) } else { (None, sort) };
    pipe.extend(before);
    let mut exprs = std::mem::take(&mut select.projection);
    for item in &mut exprs {
        if let SelectItem::Wildcard(options) = item {
            options.opt_exclude = Some(ExcludeSelectItem::Single(ObjectName::from(Ident::new(FIRST))));
        }
    }
    pipe.push(PipeOperator::Select { exprs });
    pipe.extend(after);
    pipe.extend(limit);
    let one = Expr::value(Value::Number("1".to_owned(), false));
    select.projection = vec![SelectItem::ExprWithAlias { expr: one, alias: Ident::new(FIRST) }];
    query.pipe_operators = pipe;
}

fn branches_to_pipes(body: &mut SetExpr) {
    match body {
        SetExpr::SetOperation { left, right, .. } => {
            branches_to_pipes(left);
            branches_to_pipes(right);
        }
        SetExpr::Select(_) => {
            let nothing = SetExpr::Values(Values { explicit_row: false, value_keyword: false, rows: Vec::new() });
            let mut query = query_of(std::mem::replace(body, nothing));
            to_pipe(&mut query, &HashSet::new());
            *body = if query.pipe_operators.is_empty() { *query.body } else { SetExpr::Query(Box::new(query)) };
        }
        _ => {}
    }
}

fn query_of(body: SetExpr) -> Query {
    Query {
        with: None,
        body: Box::new(body),
        order_by: None,
        limit_clause: None,
        fetch: None,
        locks: Vec::new(),
        for_clause: None,
        settings: None,
        format_clause: None,
        pipe_operators: Vec::new(),
    }
}

/// The pipe operator for a limit, if there is one. `None` if pipes do not support the clause.
fn limit_of(clause: Option<&LimitClause>) -> Option<Option<PipeOperator>> {
    match clause {
        None => Some(None),
        Some(LimitClause::LimitOffset { limit: Some(limit), offset, limit_by }) if limit_by.is_empty() => {
            let offset = offset.as_ref().map(|offset| offset.value.clone());
            Some(Some(PipeOperator::Limit { expr: limit.clone(), offset }))
        }
        Some(_) => None,
    }
}

fn joined(table: TableWithJoins) -> PipeOperator {
    let relation = if table.joins.is_empty() {
        table.relation
    } else {
        TableFactor::NestedJoin { table_with_joins: Box::new(table), alias: None }
    };
    PipeOperator::Join(Join { relation, global: false, join_operator: JoinOperator::CrossJoin(JoinConstraint::None) })
}

/// Encodes `GROUP BY` and `DISTINCT` as a sort by [`FIRST`]: ascending and then by the groups, or descending. `None` if
/// that is not possible.
fn group_by(select: &Select) -> Option<Option<PipeOperator>> {
    let GroupByExpr::Expressions(groups, modifiers) = &select.group_by else { return None };
    let distinct = match &select.distinct {
        None | Some(SqlDistinct::All) => false,
        Some(SqlDistinct::Distinct) => true,
        Some(SqlDistinct::On(_)) => return None,
    };
    if !modifiers.is_empty() || (distinct && !groups.is_empty()) {
        return None;
    }
    if !distinct && groups.is_empty() {
        return Some(None);
    }
    let by = |expr: Expr, asc: bool| OrderByExpr {
        expr,
        options: OrderByOptions { asc: Some(asc), nulls_first: None },
        with_fill: None,
    };
    let mut exprs = vec![by(Expr::Identifier(Ident::new(FIRST)), !distinct)];
    for group in groups {
        exprs.push(by(grouped(group, select)?, true));
    }
    Some(Some(PipeOperator::OrderBy { exprs }))
}

/// Converts an item of `GROUP BY` to an expression over columns of the tables.
fn grouped(group: &Expr, select: &Select) -> Option<Expr> {
    match group {
        Expr::Value(ValueWithSpan { value: Value::Number(place, _), .. }) => {
            let place = place.parse::<usize>().ok()?.checked_sub(1)?;
            let before = select.projection.get(..=place)?;
            let item = before.last()?;
            match item {
                _ if !before.iter().all(|item| expression_of(item).is_some()) => None,
                item => expression_of(item).filter(|expr| !matches!(expr, Expr::Value(_))).cloned(),
            }
        }
        Expr::Identifier(name) if is_alias(name, select) => None,
        Expr::Identifier(_) | Expr::CompoundIdentifier(_) => Some(group.clone()),
        Expr::Function(_) | Expr::Cast { .. } | Expr::BinaryOp { .. } | Expr::Case { .. } => {
            let mut contents = Contents::default();
            let _ = rewrite_expression(&mut group.clone(), &mut contents);
            (!contents.names.iter().any(|name| is_alias(name, select))).then(|| group.clone())
        }
        _ => None,
    }
}

fn expression_of(item: &SelectItem) -> Option<&Expr> {
    match item {
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
        _ => None,
    }
}

fn is_alias(name: &Ident, select: &Select) -> bool {
    select.projection.iter().any(
        |item| matches!(item, SelectItem::ExprWithAlias { alias, .. } if alias.value.eq_ignore_ascii_case(&name.value)),
    )
}

/// Collects the parts of an expression that matter for a pipe.
#[derive(Default)]
struct Contents {
    names: Vec<Ident>,
    has_window: bool,
    /// `UNNEST` changes the number of rows.
    has_unnest: bool,
}

impl Rewriter for Contents {
    fn enter_expression(&mut self, expression: &mut Expr) {
        match expression {
            Expr::Identifier(name) => self.names.push(name.clone()),
            Expr::Function(function) => {
                self.has_window |= function.over.is_some();
                self.has_unnest |= function.name.to_string().to_lowercase().contains("unnest");
            }
            _ => {}
        }
    }
}

fn contents_of(item: &SelectItem) -> Contents {
    let mut contents = Contents::default();
    if let Some(expr) = expression_of(item)
        && !matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Value(_))
    {
        let _ = rewrite_expression(&mut expr.clone(), &mut contents);
    }
    contents
}

fn is_supported_by_pipes(select: &Select) -> bool {
    let fits = |item: &SelectItem| match item {
        SelectItem::Wildcard(options) => options.opt_exclude.is_none() && options.opt_except.is_none(),
        SelectItem::QualifiedWildcard(..) => true,
        SelectItem::UnnamedExpr(_) | SelectItem::ExprWithAlias { .. } => !contents_of(item).has_unnest,
        SelectItem::ExprWithAliases { .. } => false,
    };
    let is_table = |table: &TableFactor| {
        matches!(table, TableFactor::Table { args: None, .. } | TableFactor::Derived { lateral: false, .. })
    };
    !select.from.is_empty()
        && select.having.is_none()
        && select.qualify.is_none()
        && select.into.is_none()
        && select.named_window.is_empty()
        && select.lateral_views.is_empty()
        && select.projection.iter().all(fits)
        && select
            .from
            .iter()
            .all(|table| is_table(&table.relation) && table.joins.iter().all(|join| is_table(&join.relation)))
}

/// The columns in `ORDER BY`.
#[derive(PartialEq, Eq)]
enum SortKeys {
    /// The pipe sorts after it selects.
    OutputColumns,
    /// The pipe sorts before it selects.
    TableColumns,
}

/// `None` if `ORDER BY` has both, or other expressions.
fn sort_keys(order: Option<&OrderBy>, select: &Select, outputs: &HashSet<&str>) -> Option<SortKeys> {
    let Some(order) = order else { return Some(SortKeys::OutputColumns) };
    let OrderByKind::Expressions(by) = &order.kind else { return None };
    let one_table = select.from.len() == 1 && select.from.iter().all(|table| table.joins.is_empty());
    let is_output = |name: &Ident| {
        outputs
            .contains(if name.quote_style.is_some() { name.value.clone() } else { name.value.to_lowercase() }.as_str())
    };
    let of_output = |by: &OrderByExpr| match &by.expr {
        Expr::Identifier(name) => is_output(name),
        Expr::CompoundIdentifier(path) => {
            one_table && path.last().is_some_and(|name| is_output(name) && !is_alias(name, select))
        }
        Expr::Value(ValueWithSpan { value: Value::Number(..), .. }) => true,
        _ => false,
    };
    let of_tables = |by: &OrderByExpr| match &by.expr {
        Expr::Identifier(name) => !is_alias(name, select),
        Expr::CompoundIdentifier(_) => true,
        _ => false,
    };
    // Grouping and window functions do not keep the order of their input.
    let keeps_order =
        || matches!(group_by(select), Some(None)) && !select.projection.iter().any(|item| contents_of(item).has_window);
    match () {
        () if order.interpolate.is_some() => None,
        () if by.iter().all(of_output) => Some(SortKeys::OutputColumns),
        () if by.iter().all(of_tables) && keeps_order() => Some(SortKeys::TableColumns),
        () => None,
    }
}

/// Corrects the plan of a statement with pipes: removes their first rows, and adds the nodes that they lack.
///
/// # Errors
/// When a column is neither in `GROUP BY` nor in an aggregate function, or when DataFusion refuses the plan.
pub(crate) fn remove_pipe_traces(plan: LogicalPlan) -> Result<LogicalPlan> {
    let mut found = false;
    let plan = plan.transform_up_with_subqueries(|plan| match plan {
        LogicalPlan::Join(PlannedJoin { left, right, join_type: JoinType::Inner, on, filter: None, .. })
            if on.is_empty() && is_first_row(&left) =>
        {
            found = true;
            Ok(Transformed::yes(Arc::unwrap_or_clone(right)))
        }
        // The sort by the first row, which was removed. `add_missing_nodes` replaces it.
        LogicalPlan::Sort(sort) if found && first_row_in(&sort.expr).is_some() => {
            Ok(Transformed::yes(LogicalPlan::Sort(sort)))
        }
        LogicalPlan::Projection(projection) if found => Ok(Transformed::yes(add_missing_nodes(projection)?)),
        other if found => Ok(Transformed::yes(other.recompute_schema()?)),
        other => Ok(Transformed::no(other)),
    })?;
    Ok(plan.data)
}

fn is_first_row(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Projection(projection) => match projection.expr.as_slice() {
            [Planned::Alias(alias)] => alias.name == FIRST,
            _ => false,
        },
        _ => false,
    }
}

/// The sort by a pipe's first row, which [`group_by`] has added.
fn first_row_in(sorts: &[SortExpr]) -> Option<&SortExpr> {
    sorts.first().filter(|sort| matches!(&sort.expr, Planned::Column(column) if column.name == FIRST))
}

/// Adds the nodes that compute the aggregates, groups and window functions of a pipe's SELECT.
fn add_missing_nodes(projection: Projection) -> Result<LogicalPlan> {
    let Projection { mut expr, mut input, .. } = projection;
    let mut groups = None;
    let mut distinct = false;
    if let LogicalPlan::Sort(sort) = input.as_ref()
        && let Some(first) = first_row_in(&sort.expr)
    {
        distinct = !first.asc;
        groups = first.asc.then(|| sort.expr.iter().skip(1).map(|sort| sort.expr.clone()).collect::<Vec<_>>());
        input = Arc::clone(&sort.input);
    }
    let aggregates = calls(&expr, |expr| matches!(expr, Planned::AggregateFunction(_)))?;
    if groups.is_some() || !aggregates.is_empty() {
        let by = groups.unwrap_or_default();
        let computed: Vec<Planned> = by.iter().chain(&aggregates).cloned().collect();
        input = Arc::new(LogicalPlan::Aggregate(Aggregate::try_new(input, by, aggregates)?));
        expr = read_from(expr, computed, &input.schema().columns())?;
        check_groups(&expr, &input)?;
    }
    let windows = calls(&expr, |expr| matches!(expr, Planned::WindowFunction(_)))?;
    if !windows.is_empty() {
        let names = windows.iter().map(|window| Column::new_unqualified(window.schema_name().to_string()));
        let names: Vec<Column> = names.collect();
        input = Arc::new(LogicalPlanBuilder::window_plan(Arc::unwrap_or_clone(input), windows.clone())?);
        expr = read_from(expr, windows, &names)?;
    }
    let plan = LogicalPlan::Projection(Projection::try_new(expr, input)?);
    Ok(if distinct { LogicalPlan::Distinct(Distinct::All(Arc::new(plan))) } else { plan })
}

/// The distinct calls of a kind, in order of occurrence.
fn calls(exprs: &[Planned], of_kind: fn(&Planned) -> bool) -> Result<Vec<Planned>> {
    let (mut seen, mut calls) = (HashSet::new(), Vec::new());
    for expr in exprs {
        expr.apply(|expr| {
            if !of_kind(expr) {
                return Ok(TreeNodeRecursion::Continue);
            }
            if seen.insert(expr.clone()) {
                calls.push(expr.clone());
            }
            Ok(TreeNodeRecursion::Jump)
        })?;
    }
    Ok(calls)
}

/// Replaces expressions that were `computed` before by the `columns` that have their results.
fn read_from(exprs: Vec<Planned>, computed: Vec<Planned>, columns: &[Column]) -> Result<Vec<Planned>> {
    let columns: HashMap<Planned, &Column> = computed.into_iter().zip(columns).collect();
    let read = |expr: Planned| {
        expr.transform_down(|expr| match columns.get(&expr) {
            Some(column) => {
                let column = Planned::Column((*column).clone());
                Ok(Transformed::new(column, true, TreeNodeRecursion::Jump))
            }
            None => Ok(Transformed::no(expr)),
        })
    };
    exprs.into_iter().map(|expr| Ok(read(expr)?.data)).collect()
}

fn check_groups(exprs: &[Planned], groups: &LogicalPlan) -> Result<()> {
    let known: HashSet<Column> = groups.schema().columns().into_iter().collect();
    match exprs.iter().flat_map(Planned::column_refs).find(|column| !known.contains(column)) {
        Some(column) => {
            let message = format!("column '{}' must be in GROUP BY or in an aggregate function", column.name);
            Err(DataFusionError::Plan(message))
        }
        None => Ok(()),
    }
}
