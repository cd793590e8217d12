//! Writes joins with `USING` and natural joins as joins with `ON`.
//!
//! Such a join merges two columns into one. DataFusion 55 takes either of the two: for `*` the column of the table whose
//! name sorts first, and otherwise the left one. So the key of an outer join is null in rows without a match. It also refuses
//! the merged column in `WHERE`.
//!
//! `SELECT * FROM a FULL JOIN b USING (id) WHERE id > 3` becomes
//! `SELECT coalesce(a.id, b.id) AS id, a.x, b.y FROM a FULL JOIN b ON a.id = b.id WHERE coalesce(a.id, b.id) > 3`.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/22881>.

use datafusion::common::{Column as ColumnName, Result, SchemaError, plan_datafusion_err, plan_err, schema_err};
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, ExcludeSelectItem, Expr, Ident, Join, JoinConstraint, JoinOperator, ObjectName, OrderBy,
    OrderByKind, Query, Select, SelectItem, SelectItemQualifiedWildcardKind, SetExpr, TableAlias, TableFactor,
    TableWithJoins, Value, WildcardAdditionalOptions,
};

use crate::Dialect;
use crate::syntax::ast::{binary, call, folded, parse_query};
use crate::syntax::relation::Relation;
use crate::syntax::visitor::{Rewriter, rewrite_expression, rewrite_select};

/// What is known about the parts of a statement that were visited already.
pub(crate) trait Scopes {
    /// The name and the columns of a table or subquery.
    fn relation(&self, table: &TableFactor) -> Relation;

    /// Whether a name in this SELECT may mean one of its own columns.
    fn may_have_column(&self, select: &Select, name: &str) -> bool;
}

/// Rewrites the joins of a SELECT, and its references to merged columns. Returns the merged columns that `ORDER BY` can
/// name, or `None` if the SELECT has no such join.
///
/// # Errors
/// If a column is missing on one side or is ambiguous, or if the columns must be known and are not.
pub(crate) fn resolve(select: &mut Select, dialect: Dialect, scopes: &dyn Scopes) -> Result<Option<MergedColumns>> {
    if !select.from.iter_mut().any(merges_columns) {
        return Ok(None);
    }
    let (mut from, mut columns) = (std::mem::take(&mut select.from), Vec::new());
    let mut joins = Joins { dialect, scopes, aliases: 0 };
    for table in &mut from {
        columns.extend(joins.columns(table)?);
    }
    let mut merged = MergedColumns::of(&columns);
    select.projection.iter_mut().for_each(|item| merged.keep_name(item));
    let _ = rewrite_select(select, &mut Replacer { merged: &merged, scopes, skips_select: true, hidden: Vec::new() });
    select.from = from;
    for item in std::mem::take(&mut select.projection) {
        match item {
            SelectItem::Wildcard(options) => select.projection.extend(expand_star(&columns, options)?),
            other => select.projection.push(other),
        }
    }
    // In `ORDER BY`, the names of output columns come first.
    merged.0.retain(|(name, _)| !select.projection.iter().any(|item| item_name(item).as_ref() == Some(name)));
    Ok(Some(merged))
}

/// Writes `(a JOIN b USING (id)) AS t` as `(SELECT * FROM a JOIN b USING (id)) AS t`. Returns the new SELECT.
pub(crate) fn aliased_join_to_subquery(table: &mut TableFactor) -> Option<&mut Select> {
    let TableFactor::NestedJoin { table_with_joins, alias: alias @ Some(_) } = table else { return None };
    if !merges_columns(table_with_joins) {
        return None;
    }
    let mut subquery = parse_query("SELECT * FROM t").expect("a valid query");
    std::mem::swap(&mut body_of(&mut subquery)?.from[0], table_with_joins);
    *table = TableFactor::Derived { lateral: false, subquery, alias: alias.take(), sample: None };
    let TableFactor::Derived { subquery, .. } = table else { return None };
    body_of(subquery)
}

fn body_of(query: &mut Query) -> Option<&mut Select> {
    if let SetExpr::Select(select) = query.body.as_mut() { Some(select) } else { None }
}

fn merges_columns(table: &mut TableWithJoins) -> bool {
    let is_nested = |table: &mut TableFactor| match table {
        TableFactor::NestedJoin { table_with_joins, alias: None } => merges_columns(table_with_joins),
        _ => false,
    };
    let merges = |join: &mut Join| {
        matches!(kind_of(&mut join.join_operator), Some((_, JoinConstraint::Using(_) | JoinConstraint::Natural)))
            || is_nested(&mut join.relation)
    };
    is_nested(&mut table.relation) || table.joins.iter_mut().any(merges)
}

/// Where the columns of a join come from.
#[derive(Clone, Copy)]
enum Kind {
    /// Both sides. The left side has the value of a merged column.
    InnerOrLeft,
    Right,
    Full,
    /// A semi join or anti join.
    OnlyLeft,
    OnlyRight,
}

/// `None` for a join that DataFusion refuses.
fn kind_of(join: &mut JoinOperator) -> Option<(Kind, &mut JoinConstraint)> {
    use JoinOperator as Is;
    match join {
        Is::Join(on) | Is::Inner(on) | Is::Left(on) | Is::LeftOuter(on) | Is::CrossJoin(on) => {
            Some((Kind::InnerOrLeft, on))
        }
        Is::Right(on) | Is::RightOuter(on) => Some((Kind::Right, on)),
        Is::FullOuter(on) => Some((Kind::Full, on)),
        Is::LeftSemi(on) | Is::LeftAnti(on) => Some((Kind::OnlyLeft, on)),
        Is::RightSemi(on) | Is::RightAnti(on) => Some((Kind::OnlyRight, on)),
        _ => None,
    }
}

/// A part of the columns of a table or join.
enum Part {
    Column(Box<Column>),
    /// The columns of a table whose names are not all known, except those that were merged.
    Unknown {
        table: Ident,
        merged: Vec<Ident>,
    },
}

struct Column {
    name: String,
    value: Expr,
    is_merged: bool,
    /// Whether `*` leaves the column out.
    is_hidden: bool,
}

impl Part {
    fn column(&self) -> Option<&Column> {
        if let Self::Column(column) = self { Some(column) } else { None }
    }
}

struct Joins<'a> {
    dialect: Dialect,
    scopes: &'a dyn Scopes,
    /// How many tables were given an alias.
    aliases: usize,
}

impl Joins<'_> {
    /// Rewrites the joins, and returns the columns of their result.
    fn columns(&mut self, table: &mut TableWithJoins) -> Result<Vec<Part>> {
        let mut left = self.columns_of_table(&mut table.relation)?;
        for join in &mut table.joins {
            let mut right = self.columns_of_table(&mut join.relation)?;
            let Some((kind, constraint)) = kind_of(&mut join.join_operator) else { continue };
            let names = match constraint {
                JoinConstraint::Using(names) => names.iter().map(single_name).collect::<Result<_>>()?,
                JoinConstraint::Natural => common_names(&left, &right)?,
                JoinConstraint::On(condition) => {
                    MergedColumns::of(left.iter().chain(&right)).replace_in(condition, self.scopes);
                    Vec::new()
                }
                JoinConstraint::None => Vec::new(),
            };
            if matches!(constraint, JoinConstraint::Using(_) | JoinConstraint::Natural) {
                *constraint = JoinConstraint::On(self.merge(kind, &names, &mut left, &mut right)?);
            }
            match kind {
                Kind::OnlyLeft => {}
                Kind::OnlyRight => left = right,
                _ => left.extend(right),
            }
        }
        Ok(left)
    }

    /// Merges the columns of these names into the left side, and returns the condition of the join.
    fn merge(&self, kind: Kind, names: &[Ident], left: &mut Vec<Part>, right: &mut Vec<Part>) -> Result<Expr> {
        let mut conditions = Vec::new();
        for (count, written) in names.iter().enumerate() {
            let name = exact_name(written, left.iter().chain(right.iter()));
            let ((at_left, of_left), (at_right, of_right)) = (find(left, &name, "left")?, find(right, &name, "right")?);
            conditions.push(binary(of_left.clone(), BinaryOperator::Eq, of_right.clone()));
            let value = match kind {
                Kind::InnerOrLeft => of_left,
                Kind::Right => of_right,
                Kind::Full => call("coalesce", vec![of_left, of_right]),
                Kind::OnlyLeft | Kind::OnlyRight => continue,
            };
            remove(left, at_left, &name);
            remove(right, at_right, &name);
            // The standard puts merged columns first. DataFusion and DuckDB leave them in their place.
            let at = if self.dialect == Dialect::Trino { count.min(left.len()) } else { at_left };
            left.insert(at, Part::Column(Box::new(Column { name, value, is_merged: true, is_hidden: false })));
        }
        let all = conditions.into_iter().reduce(|all, one| binary(all, BinaryOperator::And, one));
        Ok(all.unwrap_or_else(|| Expr::value(Value::Boolean(true))))
    }

    fn columns_of_table(&mut self, table: &mut TableFactor) -> Result<Vec<Part>> {
        match table {
            TableFactor::NestedJoin { table_with_joins, alias: None } => return self.columns(table_with_joins),
            TableFactor::Table { args: Some(_), alias: alias @ None, .. }
            | TableFactor::Derived { alias: alias @ None, .. }
            | TableFactor::Function { alias: alias @ None, .. }
            | TableFactor::UNNEST { alias: alias @ None, .. } => {
                self.aliases += 1;
                let name = quoted(&format!("granary_table_{}", self.aliases));
                *alias = Some(TableAlias { explicit: true, name, columns: Vec::new(), at: None });
            }
            _ => {}
        }
        let Relation { qualifier, outputs } = self.scopes.relation(table);
        let table =
            quoted(&qualifier.ok_or_else(|| plan_datafusion_err!("a table in a join with USING needs an alias"))?);
        let columns = outputs.and_then(|outputs| {
            let columns = outputs.iter().map(|output| {
                let value = Expr::CompoundIdentifier(vec![table.clone(), quoted(output.internal_name.as_ref()?)]);
                let (name, is_hidden) = (output.name.clone()?, output.is_hidden);
                Some(Part::Column(Box::new(Column { name, value, is_merged: false, is_hidden })))
            });
            columns.collect::<Option<Vec<Part>>>()
        });
        Ok(columns.unwrap_or_else(|| vec![Part::Unknown { table, merged: Vec::new() }]))
    }
}

fn quoted(name: &str) -> Ident {
    Ident::with_quote('"', name)
}

fn single_name(name: &ObjectName) -> Result<Ident> {
    let single = if let [part] = name.0.as_slice() { part.as_ident().cloned() } else { None };
    single.ok_or_else(|| plan_datafusion_err!("USING takes names of columns without a table: column={name}"))
}

fn common_names(left: &[Part], right: &[Part]) -> Result<Vec<Ident>> {
    let names = |side: &[Part]| side.iter().map(|part| Some(part.column()?.name.clone())).collect::<Option<Vec<_>>>();
    let (Some(all), Some(others)) = (names(left), names(right)) else {
        return plan_err!("NATURAL JOIN needs the names of all columns: give each an alias, or write USING");
    };
    let is_hidden = |name: &String| left.iter().filter_map(Part::column).any(|it| it.is_hidden && it.name == *name);
    Ok(all.iter().filter(|name| others.contains(name) && !is_hidden(name)).map(|name| quoted(name)).collect())
}

/// A name without quotes means a column in any case, unless a column has exactly that name.
fn exact_name<'a>(written: &Ident, parts: impl Iterator<Item = &'a Part>) -> String {
    let is_meant = |name: &&String| written.quote_style.is_none() && name.eq_ignore_ascii_case(&written.value);
    let names: Vec<&String> = parts.filter_map(Part::column).map(|column| &column.name).filter(is_meant).collect();
    let exact = names.iter().find(|name| ***name == written.value).or(names.first());
    exact.map_or_else(|| folded(written), |name| (*name).clone())
}

/// The place and the value of a column on one side of a join.
fn find(parts: &[Part], name: &str, side: &str) -> Result<(usize, Expr)> {
    let (mut known, mut possible) = (Vec::new(), Vec::new());
    for (at, part) in parts.iter().enumerate() {
        match part {
            Part::Column(column) if column.name == name => known.push((at, column.value.clone())),
            Part::Column(_) => {}
            Part::Unknown { table, .. } => {
                possible.push((at, Expr::CompoundIdentifier(vec![table.clone(), quoted(name)])))
            }
        }
    }
    match <[_; 1]>::try_from(if known.is_empty() { possible } else { known }) {
        Ok([found]) => Ok(found),
        Err(found) if found.is_empty() => {
            // DataFusion's own error, which becomes a refusal if the column is a feature that is hidden from the caller.
            let columns = parts.iter().filter_map(Part::column).filter(|column| !column.is_hidden);
            let valid_fields = columns.map(|column| ColumnName::new_unqualified(&column.name)).collect();
            schema_err!(SchemaError::FieldNotFound { field: Box::new(ColumnName::new_unqualified(name)), valid_fields })
        }
        Err(_) => plan_err!("column '{name}' of USING is ambiguous on the {side} side: write the join with ON"),
    }
}

fn remove(parts: &mut Vec<Part>, at: usize, name: &str) {
    match &mut parts[at] {
        Part::Column(_) => _ = parts.remove(at),
        Part::Unknown { merged, .. } => merged.push(quoted(name)),
    }
}

/// The items for `*`, without the columns that `EXCLUDE` or `EXCEPT` names.
fn expand_star(parts: &[Part], options: WildcardAdditionalOptions) -> Result<Vec<SelectItem>> {
    let unsupported = || plan_datafusion_err!("this form of * is not supported on a join with USING: name the columns");
    if options.opt_ilike.is_some() || options.opt_replace.is_some() || options.opt_rename.is_some() {
        return Err(unsupported());
    }
    let mut written = match options.opt_exclude {
        Some(ExcludeSelectItem::Single(name)) => vec![single_name(&name)?],
        Some(ExcludeSelectItem::Multiple(names)) => names.iter().map(single_name).collect::<Result<_>>()?,
        None => Vec::new(),
    };
    written.extend(
        options.opt_except.into_iter().flat_map(|it| [it.first_element].into_iter().chain(it.additional_elements)),
    );
    let excluded: Vec<String> = written.iter().map(|name| exact_name(name, parts.iter())).collect();
    if let Some(name) = excluded.iter().find(|name| !parts.iter().filter_map(Part::column).any(|it| it.name == **name))
    {
        return plan_err!("* cannot leave out the unknown column '{name}'");
    }
    let item = |part: &Part| match part {
        Part::Column(column) if column.is_hidden || excluded.contains(&column.name) => None,
        Part::Column(column) => Some(Ok(named(column.value.clone(), &column.name))),
        Part::Unknown { .. } if !excluded.is_empty() => Some(Err(unsupported())),
        Part::Unknown { table, merged } => {
            let names = merged.iter().cloned().map(ObjectName::from).collect();
            let opt_exclude = (!merged.is_empty()).then_some(ExcludeSelectItem::Multiple(names));
            let table = SelectItemQualifiedWildcardKind::ObjectName(ObjectName::from(table.clone()));
            Some(Ok(SelectItem::QualifiedWildcard(
                table,
                WildcardAdditionalOptions { opt_exclude, ..Default::default() },
            )))
        }
    };
    parts.iter().filter_map(item).collect()
}

/// An item with this name. It has an alias only if it needs one.
fn named(value: Expr, name: &str) -> SelectItem {
    let plain = SelectItem::UnnamedExpr(value.clone());
    if item_name(&plain).as_deref() == Some(name) {
        plain
    } else {
        SelectItem::ExprWithAlias { expr: value, alias: quoted(name) }
    }
}

fn item_name(item: &SelectItem) -> Option<String> {
    match item {
        SelectItem::UnnamedExpr(Expr::Identifier(name)) | SelectItem::ExprWithAlias { alias: name, .. } => {
            Some(folded(name))
        }
        SelectItem::UnnamedExpr(Expr::CompoundIdentifier(path)) => path.last().map(folded),
        _ => None,
    }
}

/// The names and values of merged columns.
pub(crate) struct MergedColumns(Vec<(String, Expr)>);

impl MergedColumns {
    /// Leaves out names that another column has too, so that DataFusion refuses them as ambiguous.
    fn of<'a>(parts: impl IntoIterator<Item = &'a Part>) -> Self {
        let columns: Vec<&Column> = parts.into_iter().filter_map(Part::column).collect();
        let is_unique = |column: &Column| columns.iter().filter(|other| other.name == column.name).count() == 1;
        let merged = columns.iter().filter(|column| column.is_merged && is_unique(column));
        Self(merged.map(|column| (column.name.clone(), column.value.clone())).collect())
    }

    fn get(&self, name: &Ident) -> Option<&(String, Expr)> {
        self.0.iter().find(|(merged, _)| *merged == folded(name))
    }

    /// Replaces an item that is a merged column by its value with the same name.
    fn keep_name(&self, item: &mut SelectItem) {
        if let SelectItem::UnnamedExpr(Expr::Identifier(name)) = item
            && let Some((name, value)) = self.get(name)
        {
            *item = named(value.clone(), name);
        }
    }

    fn replace_in(&self, expr: &mut Expr, scopes: &dyn Scopes) {
        let _ =
            rewrite_expression(expr, &mut Replacer { merged: self, scopes, skips_select: false, hidden: Vec::new() });
    }

    /// Replaces the merged columns in the `ORDER BY` of their query.
    pub(crate) fn replace_in_order(&self, order: &mut OrderBy, scopes: &dyn Scopes) {
        if let OrderByKind::Expressions(keys) = &mut order.kind {
            keys.iter_mut().for_each(|key| self.replace_in(&mut key.expr, scopes));
        }
    }
}

/// Replaces the names of merged columns by their values, unless a subquery or a lambda has something of that name. A name
/// that stays although it means the merged column is ambiguous for DataFusion, so the query fails.
struct Replacer<'a> {
    merged: &'a MergedColumns,
    scopes: &'a dyn Scopes,
    /// Whether the next SELECT is the one that has the joins.
    skips_select: bool,
    /// The names that the enclosing SELECTs and lambdas hide. `None` stands for the rest of a query, such as `ORDER BY`.
    hidden: Vec<Option<Vec<String>>>,
}

impl Rewriter for Replacer<'_> {
    fn enter_query(&mut self, _: &mut Query) {
        self.hidden.push(None);
    }

    fn leave_query(&mut self, _: &mut Query) {
        self.hidden.pop();
    }

    fn enter_select(&mut self, select: &mut Select) {
        let is_subquery = !std::mem::take(&mut self.skips_select);
        let names = self.merged.0.iter().map(|(name, _)| name.clone());
        self.hidden.push(Some(names.filter(|name| is_subquery && self.scopes.may_have_column(select, name)).collect()));
    }

    fn leave_select(&mut self, _: &mut Select) {
        self.hidden.pop();
    }

    fn enter_expression(&mut self, expr: &mut Expr) {
        if let Expr::Lambda(lambda) = expr {
            self.hidden.push(Some(lambda.params.iter().map(|parameter| folded(&parameter.name)).collect()));
        }
    }

    fn leave_expression(&mut self, expr: &mut Expr) {
        match expr {
            Expr::Lambda(_) => _ = self.hidden.pop(),
            Expr::Identifier(name) if !matches!(self.hidden.last(), Some(None)) => {
                let is_visible = |name: &String| !self.hidden.iter().flatten().any(|hidden| hidden.contains(name));
                if let Some((_, value)) = self.merged.get(name).filter(|(name, _)| is_visible(name)) {
                    *expr = value.clone();
                }
            }
            _ => {}
        }
    }
}
