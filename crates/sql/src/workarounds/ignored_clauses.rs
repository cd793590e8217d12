//! Handles clauses that the parser accepts and DataFusion 55 ignores, so that a query would silently return other rows.
//!
//! `TABLESAMPLE` becomes a filter, and the others are refused. Hints and locks change no row, and stay ignored.
//!
//! Upstream: <https://github.com/apache/datafusion/issues/13563>.

use datafusion::error::{DataFusionError, Result};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    DuplicateTreatment, Expr, Function, FunctionArguments, GroupByExpr, JoinOperator, LimitClause, Query, Select,
    SetExpr, TableAlias, TableFactor, TableSample, TableSampleKind, TableSampleMethod, TableSampleUnit,
};

use crate::syntax::ast::parse_query;
use crate::syntax::visitor::{Rewriter, rewrite_statement};

/// The beginnings of the names of aggregates that ignore `DISTINCT`, although it changes their result.
const WITHOUT_DISTINCT: [&str; 5] = ["corr", "covar", "regr_", "approx_percentile", "nth_value"];

/// # Errors
/// For a clause that is not supported.
pub(crate) fn resolve(statement: &mut Statement) -> Result<()> {
    let mut clauses = Clauses { error: None };
    let _ = rewrite_statement(statement, &mut clauses);
    clauses.error.map_or(Ok(()), Err)
}

struct Clauses {
    /// The first one.
    error: Option<DataFusionError>,
}

impl Clauses {
    fn refuse(&mut self, is_present: bool, clause: &str, advice: &str) {
        if is_present {
            self.error.get_or_insert_with(|| DataFusionError::Plan(format!("{clause} is not supported: {advice}")));
        }
    }
}

impl Rewriter for Clauses {
    fn enter_query(&mut self, query: &mut Query) {
        let has_limit_by =
            matches!(&query.limit_clause, Some(LimitClause::LimitOffset { limit_by, .. }) if !limit_by.is_empty());
        self.refuse(has_limit_by, "LIMIT ... BY", "use row_number()");
        self.refuse(query.for_clause.is_some(), "FOR JSON or FOR XML", "leave it out");
        self.refuse(query.settings.is_some(), "SETTINGS", "leave it out");
        // The steps of a pipe are no queries or tables, so neither the other workarounds nor the limits would see them.
        self.refuse(!query.pipe_operators.is_empty(), "the operator |>", "use subqueries or WITH");
    }

    fn enter_select(&mut self, select: &mut Select) {
        let (GroupByExpr::All(modifiers) | GroupByExpr::Expressions(_, modifiers)) = &select.group_by;
        self.refuse(!modifiers.is_empty(), "WITH after GROUP BY", "write GROUP BY ROLLUP (...) or CUBE (...)");
        self.refuse(select.prewhere.is_some(), "PREWHERE", "use WHERE");
        self.refuse(!select.connect_by.is_empty(), "CONNECT BY", "use WITH RECURSIVE");
        self.refuse(select.exclude.is_some(), "EXCLUDE after a column", "write it after *");
        let mut joins = select.from.iter().flat_map(|table| &table.joins);
        let has_as_of = joins.any(|join| matches!(join.join_operator, JoinOperator::AsOf { .. }));
        self.refuse(has_as_of, "ASOF JOIN", "granary sql has the function point_in_time_join");
    }

    fn enter_expression(&mut self, expression: &mut Expr) {
        let has_parameters = matches!(expression, Expr::Function(call) if call.parameters != FunctionArguments::None);
        self.refuse(has_parameters, "a call of the form f(...)(...)", "write all arguments in one list");
        self.refuse(
            has_ignored_distinct(expression),
            "DISTINCT in this aggregate",
            "aggregate a subquery with SELECT DISTINCT",
        );
    }

    fn leave_table(&mut self, table: &mut TableFactor) {
        self.refuse(matches!(table, TableFactor::Pivot { .. }), "PIVOT", "write aggregates with FILTER (WHERE ...)");
        self.refuse(matches!(table, TableFactor::Unpivot { .. }), "UNPIVOT", "write UNION ALL");
        if let TableFactor::Table { with_ordinality, partitions, .. } = table {
            self.refuse(*with_ordinality, "WITH ORDINALITY", "use row_number()");
            self.refuse(!partitions.is_empty(), "PARTITION after a table", "use WHERE");
        }
        let (TableFactor::Table { sample, .. } | TableFactor::Derived { sample, .. }) = table else { return };
        let Some(TableSampleKind::BeforeTableAlias(sample) | TableSampleKind::AfterTableAlias(sample)) = sample.take()
        else {
            return;
        };
        match fraction_of(&sample) {
            Some(fraction) => keep_random_rows(table, fraction),
            None => self.refuse(true, "this TABLESAMPLE", "write TABLESAMPLE BERNOULLI (a percentage from 0 to 100)"),
        }
    }
}

fn has_ignored_distinct(expression: &Expr) -> bool {
    let Expr::Function(Function { name, args: FunctionArguments::List(list), .. }) = expression else { return false };
    list.duplicate_treatment == Some(DuplicateTreatment::Distinct)
        && WITHOUT_DISTINCT.iter().any(|prefix| name.to_string().to_lowercase().starts_with(prefix))
}

/// The probability of each row. `SYSTEM` may keep or skip rows in blocks of any size, so it is the same as `BERNOULLI`.
fn fraction_of(sample: &TableSample) -> Option<f64> {
    let TableSample { name, quantity: Some(quantity), seed: None, bucket: None, offset: None, .. } = sample else {
        return None;
    };
    let is_percentage = match quantity.unit {
        Some(unit) => unit == TableSampleUnit::Percent,
        None => matches!(name, Some(TableSampleMethod::Bernoulli | TableSampleMethod::System)),
    };
    let percent: f64 = quantity.value.to_string().parse().ok()?;
    (is_percentage && (0.0..=100.0).contains(&percent)).then_some(percent / 100.0)
}

/// Replaces a table by a subquery with the same name and a random part of its rows.
fn keep_random_rows(table: &mut TableFactor, fraction: f64) {
    let alias = match table {
        TableFactor::Table { alias: None, name, .. } => name
            .0
            .last()
            .and_then(|part| part.as_ident())
            .map(|name| TableAlias { explicit: true, name: name.clone(), columns: Vec::new(), at: None }),
        TableFactor::Table { alias, .. } | TableFactor::Derived { alias, .. } => alias.take(),
        _ => None,
    };
    let mut subquery = parse_query(&format!("SELECT * FROM t WHERE random() < {fraction:e}")).expect("a valid query");
    let SetExpr::Select(select) = subquery.body.as_mut() else { unreachable!("the query is a SELECT") };
    std::mem::swap(&mut select.from[0].relation, table);
    *table = TableFactor::Derived { lateral: false, subquery, alias, sample: None };
}
