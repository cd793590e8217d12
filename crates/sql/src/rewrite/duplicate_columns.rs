//! Supports SELECTs in which several columns have the same name, which Trino accepts and DataFusion refuses.
//!
//! Before planning, [`make_unique`] gives each column whose name is already used an alias. After planning,
//! [`restore_names`] gives the output columns their names again. If several columns of a subquery have the same name,
//! that is only an error if the name is used, as in Trino.
//!
//! For that, the columns of each table and subquery must be known. Parts of a statement for which they are not, such as
//! table functions without column aliases, are not changed. [`using_joins`] needs the same knowledge, and runs in this pass.

use std::collections::{HashMap, HashSet};
use std::ops::ControlFlow;
use std::rc::Rc;

use arrow::datatypes::{DataType, Field, Fields};
use datafusion::common::TableReference;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::session_state::SessionState;
use datafusion::logical_expr::logical_plan::builder::unique_field_aliases;
use datafusion::logical_expr::{Expr as Planned, LogicalPlan, LogicalPlanBuilder};
use datafusion::sql::parser::Statement;
use datafusion::sql::planner::object_name_to_table_reference;
use datafusion::sql::sqlparser::ast::{
    Cte, DuplicateTreatment, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, GroupByExpr, Ident,
    JoinOperator, ObjectName, OrderBy, OrderByKind, Query, Select, SelectItem, SelectItemQualifiedWildcardKind,
    SetExpr, TableAlias, TableFactor, TableWithJoins, Value, WildcardAdditionalOptions,
};

use super::wide_selects::{WIDE, to_pipe};
use crate::Dialect;
use crate::cancellation::check_cancelled;
use crate::functions::casts::{CASTABLE, NAMED_CAST};
use crate::hidden_columns::is_hidden;
use crate::limits::schema_limits;
use crate::syntax::ast::{call, first_argument, folded};
use crate::syntax::relation::{OutputColumn, OutputColumns, Relation};
use crate::syntax::visitor::{Rewriter, rewrite_expression, rewrite_statement};
use crate::workarounds::using_joins::{self, MergedColumns, Scopes};

/// The names of the columns of each table in a statement.
pub(crate) type TableColumns = HashMap<TableReference, Vec<String>>;

/// Looks up the columns of all tables in a statement. Unknown tables are left out; the planner returns an error for
/// them.
///
/// # Errors
/// When a table cannot be opened.
pub(crate) async fn columns_of_tables(state: &SessionState, statement: &Statement) -> Result<TableColumns> {
    let mut columns = TableColumns::new();
    for reference in state.resolve_table_references(statement)? {
        let Ok(schema) = state.schema_for_ref(reference.clone()) else { continue };
        if let Some(table) = schema.table(reference.table()).await? {
            let names = table.schema().fields().iter().map(|field| field.name().clone()).collect();
            columns.insert(reference, names);
        }
    }
    Ok(columns)
}

/// The names of the output columns. `None` for expressions without a name.
pub(crate) type ColumnNames = Vec<Option<String>>;

/// Gives the columns of each SELECT unique names. Returns the names that the output columns had before; `None` if they
/// are not known.
///
/// # Errors
/// When a name is used that several columns of a subquery have, a join with `USING` is invalid, or the statement exceeds the
/// [`schema_limits`].
pub(crate) fn make_unique(
    statement: &mut Statement,
    tables: &TableColumns,
    dialect: Dialect,
) -> Result<Option<ColumnNames>> {
    let mut names = UniqueNames {
        tables,
        dialect,
        outputs: HashMap::new(),
        inputs: HashMap::new(),
        order_columns: HashMap::new(),
        error: None,
        read_columns: 0,
        queries: Vec::new(),
        references: Vec::new(),
        ambiguous: None,
        has_distinct_star: false,
        calls: HashMap::new(),
        has_equal_names_by_casts: false,
    };
    let _ = rewrite_statement(statement, &mut names);
    if let Some(error) = names.error {
        return Err(error);
    }
    if names.has_equal_names_by_casts {
        let _ = rewrite_statement(statement, &mut NameCasts);
    }
    if names.has_distinct_star {
        let message = "count(DISTINCT *) is not supported: count the rows of (SELECT DISTINCT * FROM ...)";
        return Err(DataFusionError::Plan(message.to_owned()));
    }
    if let Some(name) = names.ambiguous {
        return Err(DataFusionError::Plan(format!("column '{name}' is ambiguous: several columns have this name")));
    }
    let Statement::Statement(sql) = statement else { return Ok(None) };
    let datafusion::sql::sqlparser::ast::Statement::Query(query) = sql.as_ref() else { return Ok(None) };
    let outputs = names.outputs.get(&address(query.as_ref())).cloned().flatten();
    Ok(outputs.map(|outputs| outputs.iter().map(|output| output.name.clone()).collect()))
}

/// Renames the output columns of a plan. Several columns may have the same name.
///
/// # Errors
/// When DataFusion refuses the projection.
pub(crate) fn restore_names(plan: LogicalPlan, names: Option<&ColumnNames>) -> Result<LogicalPlan> {
    let schema = plan.schema();
    let Some(names) = names.filter(|names| names.len() == schema.fields().len()) else { return Ok(plan) };
    let differs = |(name, field): (&Option<String>, &std::sync::Arc<Field>)| {
        name.as_ref().is_some_and(|name| name != field.name())
    };
    if !names.iter().zip(schema.fields()).any(differs) {
        return Ok(plan);
    }
    let columns = schema.columns().into_iter().zip(names).enumerate().map(|(at, (column, name))| {
        let name = name.clone().unwrap_or_else(|| column.name.clone());
        // DataFusion only allows equal names if their qualifiers differ.
        Planned::Column(column).alias_qualified(Some(format!("column{at}")), name)
    });
    let columns: Vec<Planned> = columns.collect();
    LogicalPlanBuilder::from(plan).project(columns)?.build()
}

/// A reference to a column.
struct ColumnReference {
    qualifier: Option<String>,
    name: String,
}

/// The rewriter that gives columns unique names.
struct UniqueNames<'a> {
    tables: &'a TableColumns,
    dialect: Dialect,
    /// The output columns of queries and SELECTs by their addresses, which do not change during the rewrite.
    outputs: HashMap<usize, OutputColumns>,
    /// The tables and subqueries in `FROM`, by the address of their SELECT.
    inputs: HashMap<usize, Vec<Relation>>,
    /// The columns of joins with `USING` that `ORDER BY` can name, by the address of their SELECT.
    order_columns: HashMap<usize, MergedColumns>,
    /// The first error, which ends the rewrite at the next table.
    error: Option<DataFusionError>,
    /// The columns of all tables and subqueries so far, as far as they are known.
    read_columns: usize,
    /// The `WITH` tables of the enclosing queries, the innermost query last.
    queries: Vec<Vec<WithTable>>,
    /// The column references of the enclosing SELECTs and queries, the innermost last.
    references: Vec<Vec<ColumnReference>>,
    /// A name that is used although several columns have it.
    ambiguous: Option<String>,
    /// Whether there is an aggregate such as `count(DISTINCT *)`, which DataFusion computes without DISTINCT.
    has_distinct_star: bool,
    /// The texts of function calls by DataFusion's names for them.
    calls: HashMap<String, String>,
    /// Whether DataFusion has the same name for two expressions that differ in their casts.
    has_equal_names_by_casts: bool,
}

/// Adds casts to the names of columns, because DataFusion's names do not include them.
struct NameCasts;

impl Rewriter for NameCasts {
    fn leave_expression(&mut self, expression: &mut Expr) {
        if let Expr::Cast { data_type, .. } = expression {
            let kind = Expr::value(Value::SingleQuotedString(data_type.to_string()));
            let cast = std::mem::replace(expression, Expr::value(Value::Null));
            *expression = call(NAMED_CAST, vec![cast, kind]);
        }
    }
}

/// Whether DataFusion has the same name for two items or grouping keys that differ in their casts.
fn has_equal_names_by_casts(select: &Select) -> bool {
    let mut seen: HashMap<String, String> = HashMap::new();
    let items = select.projection.iter().filter_map(|item| match item {
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
        _ => None,
    });
    let mut has_casts = false;
    let mut differ = false;
    for expr in items.chain(grouping_keys(select)) {
        let text = expr.to_string();
        has_casts |= has_cast(&text);
        differ |= seen.insert(datafusion_name(expr), text.clone()).is_some_and(|before| before != text);
    }
    has_casts && differ
}

/// Whether `ORDER BY` would take a cast without an alias for the value that is cast, whose name it has.
fn sorts_by_name_of_cast(select: &Select, order: &OrderBy) -> bool {
    let OrderByKind::Expressions(keys) = &order.kind else { return false };
    select.projection.iter().any(|item| {
        let SelectItem::UnnamedExpr(item) = item else { return false };
        let text = item.to_string();
        has_cast(&text) && {
            let name = datafusion_name(item);
            keys.iter().any(|key| key.expr.to_string() != text && datafusion_name(&key.expr).contains(&name))
        }
    })
}

fn has_cast(expression: &str) -> bool {
    expression.contains("CAST(") || expression.contains("::")
}

/// The keys of `GROUP BY`, also those in grouping sets.
fn grouping_keys(select: &Select) -> impl Iterator<Item = &Expr> {
    let keys = if let GroupByExpr::Expressions(keys, _) = &select.group_by { keys.as_slice() } else { &[] };
    keys.iter().flat_map(|key| match key {
        Expr::Rollup(sets) | Expr::Cube(sets) | Expr::GroupingSets(sets) => sets.iter().flatten().collect(),
        key => vec![key],
    })
}

/// A table that is defined with `WITH`.
struct WithTable {
    name: String,
    query: usize,
    columns: Vec<String>,
    recursive: bool,
}

/// Whether a call has the form `f(DISTINCT *)`.
fn has_distinct_star(function: &Function) -> bool {
    let FunctionArguments::List(list) = &function.args else { return false };
    let is_star = |argument: &FunctionArg| {
        matches!(argument, FunctionArg::Unnamed(FunctionArgExpr::Wildcard | FunctionArgExpr::QualifiedWildcard(_)))
    };
    list.duplicate_treatment == Some(DuplicateTreatment::Distinct) && list.args.iter().any(is_star)
}

fn address<T>(part: &T) -> usize {
    std::ptr::from_ref(part).addr()
}

fn alias_columns(alias: &TableAlias) -> Vec<String> {
    alias.columns.iter().map(|column| folded(&column.name)).collect()
}

impl Rewriter for UniqueNames<'_> {
    fn enter_query(&mut self, query: &mut Query) {
        let recursive = query.with.as_ref().is_some_and(|with| with.recursive);
        let tables = query.with.as_ref().map(|with| with.cte_tables.as_slice()).unwrap_or_default();
        let named = |table: &Cte| WithTable {
            name: folded(&table.alias.name),
            query: address(table.query.as_ref()),
            columns: alias_columns(&table.alias),
            recursive,
        };
        self.queries.push(tables.iter().map(named).collect());
        self.references.push(Vec::new());
    }

    fn leave_query(&mut self, query: &mut Query) {
        self.queries.pop();
        if let (SetExpr::Select(select), Some(order)) = (query.body.as_ref(), &query.order_by) {
            self.has_equal_names_by_casts |= sorts_by_name_of_cast(select, order);
        }
        if let (SetExpr::Select(select), Some(order)) = (query.body.as_ref(), &mut query.order_by)
            && let Some(merged) = self.order_columns.remove(&address(select.as_ref()))
        {
            merged.replace_in_order(order, self);
        }
        let outputs = self.of_body(&query.body);
        let references = self.references.pop().unwrap_or_default();
        if let Some(outputs) = &outputs {
            for reference in references.iter().filter(|reference| reference.qualifier.is_none()) {
                let of_name = || outputs.iter().filter(|output| output.name.as_ref() == Some(&reference.name));
                if of_name().count() > 1 && of_name().any(|output| !output.is_plain) {
                    self.ambiguous.get_or_insert_with(|| reference.name.clone());
                }
            }
        }
        if let Some(outputs) = outputs.as_ref().filter(|outputs| outputs.len() >= WIDE) {
            to_pipe(query, &unique_names(outputs));
        }
        self.outputs.insert(address(query), outputs);
        // A qualified name may refer to a table of an enclosing query.
        if let Some(enclosing) = self.references.last_mut() {
            enclosing.extend(references.into_iter().filter(|reference| reference.qualifier.is_some()));
        }
    }

    fn enter_select(&mut self, _: &mut Select) {
        self.references.push(Vec::new());
    }

    fn leave_select(&mut self, select: &mut Select) {
        self.error = self.error.take().or_else(|| schema_limits::check_select(select).and(check_cancelled()).err());
        if self.error.is_some() {
            return;
        }
        match using_joins::resolve(select, self.dialect, self) {
            Ok(merged) => self.order_columns.extend(merged.map(|merged| (address(select), merged))),
            Err(error) => self.error = Some(error),
        }
        let mut relations = Vec::new();
        for table in &select.from {
            self.relations(table, &mut relations);
        }
        let references = self.references.pop().unwrap_or_default();
        self.check_references(references, &relations);
        self.has_equal_names_by_casts |= has_equal_names_by_casts(select);
        let outputs = unique_items(select, &relations, self.dialect);
        self.outputs.insert(address(select), outputs);
        self.inputs.insert(address(select), relations);
    }

    fn enter_table(&mut self) -> ControlFlow<()> {
        if self.error.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn leave_table(&mut self, table: &mut TableFactor) {
        self.read_columns += self.relation(table).outputs.map_or(0, |outputs| outputs.len());
        self.error = self.error.take().or_else(|| schema_limits::check_read_columns(self.read_columns).err());
        if let Some(select) = using_joins::aliased_join_to_subquery(table) {
            self.enter_select(select);
            self.leave_select(select);
        }
    }

    fn enter_expression(&mut self, expression: &mut Expr) {
        let (qualifier, name) = match expression {
            Expr::Function(function) => {
                self.has_distinct_star |= has_distinct_star(function);
                return self.add_call(expression);
            }
            Expr::Identifier(name) => (None, &*name),
            Expr::CompoundIdentifier(path) => match path.as_slice() {
                [.., qualifier, name] => (Some(folded(qualifier)), name),
                _ => return,
            },
            _ => return,
        };
        if let Some(references) = self.references.last_mut() {
            references.push(ColumnReference { qualifier, name: folded(name) });
        }
    }
}

impl UniqueNames<'_> {
    fn of_body(&self, body: &SetExpr) -> OutputColumns {
        let mut body = body;
        loop {
            match body {
                SetExpr::Select(select) => return self.outputs.get(&address(select.as_ref())).cloned().flatten(),
                SetExpr::Query(query) => return self.outputs.get(&address(query.as_ref())).cloned().flatten(),
                SetExpr::SetOperation { left, .. } => body = left,
                SetExpr::Values(values) => {
                    let count = values.rows.first().map_or(0, |row| row.content.len());
                    let outputs = (1..=count).map(|at| OutputColumn::column(&format!("column{at}")));
                    return Some(Rc::new(outputs.collect()));
                }
                _ => return None,
            }
        }
    }

    /// Detects calls for which DataFusion has the same name, but which differ in their casts. Calls anywhere in a
    /// SELECT matter, because DataFusion computes each aggregate as a column.
    fn add_call(&mut self, call: &Expr) {
        if self.has_equal_names_by_casts {
            return;
        }
        let text = call.to_string();
        if let Some(before) = self.calls.insert(datafusion_name(call), text.clone()) {
            self.has_equal_names_by_casts = before != text && (has_cast(&text) || has_cast(&before));
        }
    }

    /// Detects names that several columns of a relation have. References to tables that are not in this SELECT are
    /// passed on to the enclosing query.
    fn check_references(&mut self, references: Vec<ColumnReference>, relations: &[Relation]) {
        let counts: Vec<(&Relation, HashMap<&str, usize>)> = relations
            .iter()
            .filter_map(|relation| {
                let mut counts = HashMap::new();
                for output in relation.outputs.as_ref()?.iter() {
                    *counts.entry(output.name.as_deref()?).or_default() += 1;
                }
                Some((relation, counts))
            })
            .collect();
        for reference in references {
            let matches =
                |relation: &Relation| reference.qualifier.is_none() || relation.qualifier == reference.qualifier;
            let count = |(relation, counts): &(&Relation, HashMap<&str, usize>)| {
                if matches(relation) { counts.get(reference.name.as_str()).copied().unwrap_or_default() } else { 0 }
            };
            if counts.iter().map(count).any(|count| count > 1) {
                self.ambiguous.get_or_insert_with(|| reference.name.clone());
            } else if reference.qualifier.is_some()
                && !relations.iter().any(matches)
                && let Some(enclosing) = self.references.last_mut()
            {
                enclosing.push(reference);
            }
        }
    }

    fn relations(&self, table: &TableWithJoins, relations: &mut Vec<Relation>) {
        self.add_relations(&table.relation, relations);
        for join in &table.joins {
            let before = relations.len();
            self.add_relations(&join.relation, relations);
            match &join.join_operator {
                JoinOperator::Semi(_)
                | JoinOperator::LeftSemi(_)
                | JoinOperator::Anti(_)
                | JoinOperator::LeftAnti(_) => {
                    relations.truncate(before);
                }
                JoinOperator::Join(_)
                | JoinOperator::Inner(_)
                | JoinOperator::Left(_)
                | JoinOperator::LeftOuter(_)
                | JoinOperator::Right(_)
                | JoinOperator::RightOuter(_)
                | JoinOperator::FullOuter(_)
                | JoinOperator::CrossJoin(_) => {}
                _ => forget(relations),
            }
        }
    }

    fn add_relations(&self, factor: &TableFactor, relations: &mut Vec<Relation>) {
        match factor {
            TableFactor::NestedJoin { table_with_joins, alias: None } => self.relations(table_with_joins, relations),
            _ => relations.push(self.relation(factor)),
        }
    }

    fn table(&self, name: &ObjectName) -> OutputColumns {
        if let [part] = name.0.as_slice()
            && let Some(name) = part.as_ident().map(folded)
        {
            for named in self.queries.iter().rev().flatten().filter(|named| named.name == name) {
                match self.outputs.get(&named.query) {
                    Some(outputs) => return aliased(outputs.clone(), &named.columns, true),
                    // A recursive query refers to itself.
                    None if named.recursive => return None,
                    None => {}
                }
            }
        }
        let reference = object_name_to_table_reference(name.clone(), true).ok()?;
        let columns = self.tables.get(&reference)?;
        let column = |name: &String| OutputColumn { is_hidden: is_hidden(name), ..OutputColumn::column(name) };
        Some(Rc::new(columns.iter().map(column).collect()))
    }
}

impl Scopes for UniqueNames<'_> {
    fn relation(&self, factor: &TableFactor) -> Relation {
        let (alias, outputs, own_name) = match factor {
            TableFactor::Table { name, alias, args: None, .. } => {
                let own_name = name.0.last().and_then(|part| part.as_ident()).map(folded);
                (alias, self.table(name), own_name)
            }
            TableFactor::Derived { subquery, alias, .. } => {
                (alias, self.outputs.get(&address(subquery.as_ref())).cloned().flatten(), None)
            }
            TableFactor::Table { alias, .. }
            | TableFactor::TableFunction { alias, .. }
            | TableFactor::Function { alias, .. }
            | TableFactor::UNNEST { alias, .. }
            | TableFactor::NestedJoin { alias, .. } => (alias, None, None),
            _ => (&None, None, None),
        };
        let qualifier = alias.as_ref().map(|alias| folded(&alias.name)).or(own_name);
        let columns = alias.as_ref().map(alias_columns).unwrap_or_default();
        Relation { outputs: aliased(outputs, &columns, qualifier.is_some()), qualifier }
    }

    fn may_have_column(&self, select: &Select, name: &str) -> bool {
        let has = |outputs: &OutputColumns| {
            outputs.as_ref().is_none_or(|all| all.iter().any(|output| output.name.as_deref() == Some(name)))
        };
        let (inputs, outputs) = (self.inputs.get(&address(select)), self.outputs.get(&address(select)));
        inputs.is_none_or(|inputs| inputs.iter().any(|input| has(&input.outputs))) || outputs.is_none_or(has)
    }
}

/// The names that only one column has, and that are the same for users and DataFusion.
fn unique_names(outputs: &[OutputColumn]) -> HashSet<&str> {
    let mut counts: HashMap<&str, usize> = HashMap::new();
    let unchanged = outputs.iter().filter(|output| output.name == output.internal_name);
    for name in unchanged.filter_map(|output| output.name.as_deref()) {
        *counts.entry(name).or_default() += 1;
    }
    counts.into_iter().filter(|(_, count)| *count == 1).map(|(name, _)| name).collect()
}

/// The columns of a subquery with an alias. DataFusion renames columns with equal names there.
fn aliased(outputs: OutputColumns, columns: &[String], has_alias: bool) -> OutputColumns {
    if !columns.is_empty() {
        return Some(Rc::new(columns.iter().map(|name| OutputColumn::column(name)).collect()));
    }
    let outputs = outputs?;
    if !has_alias || outputs.iter().any(|output| output.internal_name.is_none()) {
        return Some(outputs);
    }
    let field =
        |output: &OutputColumn| Field::new(output.internal_name.as_deref().unwrap_or_default(), DataType::Null, true);
    let fields: Fields = outputs.iter().map(field).collect();
    let renamed = unique_field_aliases(&fields);
    if renamed.iter().all(Option::is_none) {
        return Some(outputs);
    }
    let renamed = outputs.iter().zip(renamed).map(|(output, renamed)| OutputColumn {
        internal_name: renamed.or_else(|| output.internal_name.clone()),
        ..output.clone()
    });
    Some(Rc::new(renamed.collect()))
}

fn forget(relations: &mut [Relation]) {
    relations.iter_mut().for_each(|relation| relation.outputs = None);
}

/// Gives the items of a SELECT unique names, and returns its output columns.
fn unique_items(select: &mut Select, relations: &[Relation], dialect: Dialect) -> OutputColumns {
    let (taken, explicit, repeats) = (HashSet::new(), HashSet::new(), HashMap::new());
    let mut items = Items { dialect, taken, explicit, repeats, outputs: Some(Vec::new()), starred: HashSet::new() };
    for item in std::mem::take(&mut select.projection) {
        items.add(item, relations, &mut select.projection);
    }
    items.outputs.map(Rc::new)
}

/// The items of a SELECT that were already processed.
struct Items {
    dialect: Dialect,
    /// Names that DataFusion may use for columns.
    taken: HashSet<String>,
    /// Those of them that are not from a `*`.
    explicit: HashSet<String>,
    /// For each name that several items have, the number in the alias of the last item.
    repeats: HashMap<String, usize>,
    outputs: Option<Vec<OutputColumn>>,
    /// The indexes of relations whose columns were already added by a `*`.
    starred: HashSet<usize>,
}

impl Items {
    fn add(&mut self, item: SelectItem, relations: &[Relation], projection: &mut Vec<SelectItem>) {
        let (relations, options) = match &item {
            SelectItem::Wildcard(options) => (relations.iter().enumerate().collect(), options),
            SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), options) => {
                let qualifier = name.0.last().and_then(|part| part.as_ident()).map(folded);
                let meant = relations.iter().enumerate().filter(|(_, relation)| relation.qualifier == qualifier);
                (meant.collect::<Vec<_>>(), options)
            }
            SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::Expr(_), _) => {
                self.outputs = None;
                return projection.push(item);
            }
            _ => return projection.push(self.add_single(item)),
        };
        let known =
            !relations.is_empty() && has_no_options(options) && relations.iter().all(|(_, one)| one.outputs.is_some());
        if !known {
            self.outputs = None;
            return projection.push(item);
        }
        let has_name = |output: &OutputColumn| output.name.as_ref().is_some_and(|name| self.explicit.contains(name));
        let again = relations.iter().any(|(at, relation)| {
            self.starred.contains(at)
                || relation.outputs.as_ref().is_some_and(|all| all.iter().any(|one| one.is_hidden || has_name(one)))
        });
        let expanded = if again { expand_star(&relations) } else { None };
        match expanded {
            Some(columns) => columns.into_iter().for_each(|column| projection.push(self.add_single(column))),
            None => {
                for output in
                    relations.iter().filter_map(|(_, relation)| relation.outputs.as_ref()).flat_map(|all| all.iter())
                {
                    self.taken.extend(output.name.iter().chain(&output.internal_name).cloned());
                    self.add_output(output.clone());
                }
                self.starred.extend(relations.iter().map(|(at, _)| *at));
                projection.push(item);
            }
        }
    }

    fn add_output(&mut self, output: OutputColumn) {
        if let Some(outputs) = &mut self.outputs {
            outputs.push(output);
        }
    }

    /// Processes an item with one column. It gets an alias if its name is taken.
    fn add_single(&mut self, item: SelectItem) -> SelectItem {
        let (expr, name, alias) = match item {
            SelectItem::UnnamedExpr(expr) => {
                let name = match &expr {
                    Expr::Identifier(name) => Some(folded(name)),
                    Expr::CompoundIdentifier(path) => path.last().map(folded),
                    _ => None,
                };
                (expr, name, None)
            }
            SelectItem::ExprWithAlias { expr, alias } => (expr, Some(folded(&alias)), Some(alias)),
            other => {
                self.outputs = None;
                return other;
            }
        };
        let is_plain = alias.is_none() && name.is_some();
        let key = name.clone().unwrap_or_else(|| datafusion_name(&expr));
        if self.taken.insert(key.clone()) {
            self.explicit.extend(name.clone());
            self.add_output(OutputColumn { internal_name: name.clone(), name, is_plain, is_hidden: false });
            return match alias {
                Some(alias) => SelectItem::ExprWithAlias { expr, alias },
                None => SelectItem::UnnamedExpr(expr),
            };
        }
        let count = self.repeats.entry(key.clone()).or_default();
        let internal_name = loop {
            *count += 1;
            let name = format!("{key}:{count}");
            if self.taken.insert(name.clone()) {
                break name;
            }
        };
        // Trino numbers the columns that have no name.
        let shown = name.or_else(|| (self.dialect == Dialect::Native).then(|| expr.to_string()));
        self.add_output(OutputColumn {
            name: shown,
            internal_name: Some(internal_name.clone()),
            is_plain,
            is_hidden: false,
        });
        SelectItem::ExprWithAlias { expr, alias: Ident::with_quote('"', internal_name) }
    }
}

fn has_no_options(options: &WildcardAdditionalOptions) -> bool {
    options.opt_exclude.is_none()
        && options.opt_except.is_none()
        && options.opt_ilike.is_none()
        && options.opt_replace.is_none()
        && options.opt_rename.is_none()
}

/// The columns of relations as separate items, to replace a `*` whose columns are already in the SELECT.
fn expand_star(relations: &[(usize, &Relation)]) -> Option<Vec<SelectItem>> {
    let mut columns = Vec::new();
    for (_, relation) in relations {
        for output in relation.outputs.as_ref()?.iter().filter(|output| !output.is_hidden) {
            let name = |name: &String| Ident::with_quote('"', name.clone());
            let column = name(output.internal_name.as_ref()?);
            let expr = match &relation.qualifier {
                Some(qualifier) => Expr::CompoundIdentifier(vec![name(qualifier), column]),
                None => Expr::Identifier(column),
            };
            let alias = output.name.as_ref().map(name)?;
            columns.push(SelectItem::ExprWithAlias { expr, alias });
        }
    }
    Some(columns)
}

/// The expression inside of a cast. Date literals are casts, too.
fn remove_cast(expr: &mut Expr) -> Option<Expr> {
    match expr {
        Expr::Cast { expr: inner, .. } | Expr::Nested(inner) => {
            Some(std::mem::replace(inner.as_mut(), Expr::value(Value::Null)))
        }
        Expr::TypedString(literal) => Some(Expr::Value(literal.value.clone())),
        Expr::Function(function) if function.name.to_string() == CASTABLE => first_argument(function),
        _ => None,
    }
}

/// An approximation of DataFusion's name for an expression: equal for all expressions for which DataFusion has the same
/// name. Its names do not include casts.
fn datafusion_name(expr: &Expr) -> String {
    struct Simplify;
    impl Rewriter for Simplify {
        fn leave_expression(&mut self, expr: &mut Expr) {
            while let Some(inner) = remove_cast(expr) {
                *expr = inner;
            }
            if let Expr::CompoundIdentifier(path) = expr
                && let Some(name) = path.pop()
            {
                *expr = Expr::Identifier(name);
            }
        }
    }
    let mut simple = expr.clone();
    let _: ControlFlow<()> = rewrite_expression(&mut simple, &mut Simplify);
    match &simple {
        Expr::Identifier(name) => folded(name),
        other => other.to_string().to_lowercase(),
    }
}
