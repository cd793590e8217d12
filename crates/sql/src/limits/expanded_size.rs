//! Refuses a statement whose plan would be far larger than its text.
//!
//! DataFusion copies parts of a statement while it plans: a query of `WITH` for each use, and some operands for each of their
//! comparisons. Planning takes no memory from the pool and stops only between steps, so the size is estimated first, in parts: expressions
//! and tables. [`super::inlined_size`] does the same for the copies that the optimizer makes.

use std::collections::HashMap;

use datafusion::common::plan_err;
use datafusion::error::Result;
use datafusion::logical_expr::Expr as Planned;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, GroupByExpr, ObjectNamePart, Query, Select, TableFactor};

use crate::functions::try_function::TRY;
use crate::syntax::ast::folded;
use crate::syntax::visitor::{Rewriter, rewrite_statement};

/// A plan may have this many parts, and [`COPIES_MAX`] more for each part of the statement.
const PARTS_MIN: usize = 100_000;
const COPIES_MAX: usize = 16;
/// The memory of a part. A long constant counts as several parts.
pub(super) const PART_BYTES: usize = 128;
/// A query counts as so many parts, because the optimizer works far longer on a query than on an expression.
const QUERY_PARTS: usize = 10;
/// The most copies of the left operand of `BETWEEN`, `ANY`, `ALL`, or `IN` with a subquery.
const OPERAND_COPIES_MAX: usize = 4;
/// As in PostgreSQL.
const GROUPING_SETS_MAX: usize = 4_096;
/// The time of one step of the optimizer grows with the third power of the tables in one `FROM`.
const JOINED_TABLES_MAX: usize = 128;
/// DataFusion turns an `IN` with at most so many values into comparisons.
const SHORT_LIST_MAX: usize = 3;
/// The functions that become a `CASE`, which has each argument but the last twice.
const COALESCING_FUNCTIONS: [&str; 3] = ["coalesce", "nvl", "ifnull"];

/// Checks a statement before it is planned.
///
/// # Errors
/// For a statement that would become too large, or has too many grouping sets or joins.
pub(crate) fn check_statement(statement: &mut Statement) -> Result<()> {
    let StatementSize { written, largest, grouping_sets, joined_tables, .. } = StatementSize::of(statement);
    if joined_tables > JOINED_TABLES_MAX {
        return plan_err!("a FROM joins at most {JOINED_TABLES_MAX} tables, got {joined_tables}");
    }
    if grouping_sets > GROUPING_SETS_MAX {
        return plan_err!("a GROUP BY has at most {GROUPING_SETS_MAX} grouping sets, got {grouping_sets}");
    }
    check(largest, written)
}

pub(super) fn check(parts: usize, written: usize) -> Result<()> {
    let parts_max = PARTS_MIN + COPIES_MAX * written;
    if parts <= parts_max {
        return Ok(());
    }
    plan_err!(
        "the statement is too large to plan, because it nests parts that are used several times: split the statement, \
         parts={parts} parts_max={parts_max}"
    )
}

/// The size of a statement with its copies. The names of `WITH` are compared without their scopes, which can only raise the size.
#[derive(Default)]
struct StatementSize {
    /// The parts of the statement as it is written.
    written: usize,
    largest: usize,
    grouping_sets: usize,
    /// The most tables in one `FROM`.
    joined_tables: usize,
    /// For each `SELECT` that is being visited, the number of its visited tables.
    open_selects: Vec<usize>,
    /// For each expression and query that is being visited, the sizes of its visited children.
    open: Vec<Vec<usize>>,
    /// For each query that is being visited, the names of its `WITH` that were not visited yet, the next name last.
    with_names: Vec<Vec<String>>,
    tables: HashMap<String, usize>,
}

impl StatementSize {
    fn of(statement: &mut Statement) -> Self {
        let mut size = Self::default();
        let _ = rewrite_statement(statement, &mut size);
        size
    }

    fn add(&mut self, size: usize) {
        self.written += 1;
        self.largest = self.largest.max(size);
        if let Some(siblings) = self.open.last_mut() {
            siblings.push(size);
        }
    }
}

impl Rewriter for StatementSize {
    fn enter_query(&mut self, query: &mut Query) {
        let names = query.with.iter().flat_map(|with| &with.cte_tables).map(|cte| folded(&cte.alias.name));
        self.with_names.push(names.rev().collect());
        self.open.push(Vec::new());
    }

    fn leave_query(&mut self, _: &mut Query) {
        let size = self.open.pop().into_iter().flatten().fold(QUERY_PARTS, usize::saturating_add);
        self.with_names.pop();
        // A query of `WITH` counts where it is used.
        let Some(name) = self.with_names.last_mut().and_then(Vec::pop) else { return self.add(size) };
        self.largest = self.largest.max(size);
        raise(&mut self.tables, name, size);
    }

    fn enter_select(&mut self, _: &mut Select) {
        self.open_selects.push(0);
    }

    fn leave_select(&mut self, select: &mut Select) {
        self.joined_tables = self.joined_tables.max(self.open_selects.pop().unwrap_or_default());
        self.grouping_sets = self.grouping_sets.max(count_grouping_sets(&select.group_by));
    }

    fn enter_expression(&mut self, _: &mut Expr) {
        self.open.push(Vec::new());
    }

    fn leave_expression(&mut self, expression: &mut Expr) {
        let children = self.open.pop().unwrap_or_default();
        let of_text = if let Expr::Value(value) = expression { value.to_string().len() / PART_BYTES } else { 0 };
        self.written += of_text;
        self.add(Copying::of(expression).size(&children) + of_text);
    }

    fn leave_table(&mut self, table: &mut TableFactor) {
        if let Some(tables) = self.open_selects.last_mut() {
            *tables += usize::from(!matches!(table, TableFactor::NestedJoin { .. }));
        }
        if let TableFactor::Table { name, .. } = table
            && let [ObjectNamePart::Identifier(name)] = name.0.as_slice()
        {
            self.add(self.tables.get(&folded(name)).copied().unwrap_or(1));
        }
    }
}

fn count_grouping_sets(group_by: &GroupByExpr) -> usize {
    let GroupByExpr::Expressions(items, _) = group_by else { return 1 };
    let count = |item: &Expr| match item {
        Expr::Cube(keys) => 2_usize.saturating_pow(u32::try_from(keys.len()).unwrap_or(u32::MAX)),
        Expr::Rollup(keys) => keys.len() + 1,
        Expr::GroupingSets(sets) => sets.len(),
        _ => 1,
    };
    items.iter().map(count).fold(1, usize::saturating_mul)
}

/// Which children of an expression DataFusion or a workaround may copy, or work through several times.
pub(super) enum Copying {
    None,
    /// The first child, so many times in all.
    First(usize),
    /// Each child twice.
    All,
    /// Each child but the last, twice.
    AllButLast,
    /// The conditions of a `CASE`, twice.
    Conditions,
}

impl Copying {
    fn of(expression: &Expr) -> Self {
        use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
        match expression {
            Expr::BinaryOp { op: Eq | NotEq | Lt | LtEq | Gt | GtEq, .. }
            | Expr::IsDistinctFrom(..)
            | Expr::IsNotDistinctFrom(..)
            | Expr::Like { .. }
            | Expr::ILike { .. }
            | Expr::Subquery(_) => Self::All,
            Expr::Between { .. } | Expr::InSubquery { .. } | Expr::AnyOp { .. } | Expr::AllOp { .. } => {
                Self::First(OPERAND_COPIES_MAX)
            }
            Expr::InList { .. } => Self::First(SHORT_LIST_MAX),
            Expr::Case { operand: None, .. } => Self::Conditions,
            Expr::Function(function) => {
                let name = function.name.0.last().and_then(ObjectNamePart::as_ident);
                name.map_or(Self::None, |name| Self::of_function(&folded(name)))
            }
            _ => Self::None,
        }
    }

    /// Only DataFusion's own copies, because the workarounds have run.
    pub(super) fn of_planned(expression: &Planned) -> Self {
        match expression {
            Planned::Between(_) => Self::First(2),
            Planned::InList(list) if list.list.len() <= SHORT_LIST_MAX => Self::First(list.list.len()),
            Planned::ScalarFunction(function) => Self::of_function(function.name()),
            _ => Self::None,
        }
    }

    fn of_function(name: &str) -> Self {
        match name {
            // The type of a lambda is worked out twice.
            "try" | TRY => Self::All,
            _ if COALESCING_FUNCTIONS.contains(&name) => Self::AllButLast,
            _ => Self::None,
        }
    }

    /// The size of the expression, from the sizes of its children.
    pub(super) fn size(&self, children: &[usize]) -> usize {
        let copies = |index: usize| match self {
            Self::First(copies) if index == 0 => *copies,
            Self::All => 2,
            Self::AllButLast if index + 1 < children.len() => 2,
            Self::Conditions if index + 1 < children.len() && index.is_multiple_of(2) => 2,
            _ => 1,
        };
        let sizes = children.iter().enumerate().map(|(index, size)| size.saturating_mul(copies(index)));
        sizes.fold(1, usize::saturating_add)
    }
}

pub(super) fn raise(sizes: &mut HashMap<String, usize>, name: String, size: usize) {
    sizes.entry(name).and_modify(|known| *known = size.max(*known)).or_insert(size);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::native::parse;

    #[test]
    fn each_copy_counts() {
        for (sql, written, largest, grouping_sets) in [
            ("SELECT a + 1", 4, 13, 1),
            ("SELECT a + 1 > 2", 6, 19, 1),
            ("SELECT a + 1 BETWEEN 1 AND 2", 7, 25, 1),
            ("SELECT a + 1 IN (1, 2, 3)", 8, 23, 1),
            (&format!("SELECT '{}'", "a".repeat(1_280)), 12, 21, 1),
            ("SELECT (SELECT 1)", 4, 33, 1),
            ("SELECT Coalesce(a + 1, a + 2)", 8, 20, 1),
            ("SELECT TRY(a + 1)", 5, 17, 1),
            ("SELECT granary_try(a + 1)", 5, 17, 1),
            ("SELECT CASE WHEN a THEN 1 WHEN b THEN 2 ELSE 3 END", 7, 18, 1),
            ("WITH t AS (SELECT a + 1), u AS (SELECT 1 FROM t, T) SELECT 1 FROM u, u", 10, 85, 1),
            ("SELECT 1 GROUP BY a, CUBE (b, c, d), ROLLUP (e, f)", 10, 19, 24),
        ] {
            let size = StatementSize::of(&mut parse(sql).expect("valid"));
            assert_eq!((size.written, size.largest, size.grouping_sets), (written, largest, grouping_sets), "{sql}");
        }
    }

    #[test]
    fn a_statement_with_too_many_copies_is_refused() {
        let sql =
            |uses| format!("WITH t AS (SELECT {}) SELECT 1 FROM {}", ["1"; 990].join(","), vec!["t"; uses].join(","));
        assert_eq!(
            [110, 120].map(|uses| check_statement(&mut parse(&sql(uses)).expect("valid")).is_ok()),
            [true, false]
        );
    }

    #[test]
    fn the_tables_of_each_from_are_limited() {
        let select = |tables: usize| format!("SELECT 1 FROM t{}", " JOIN t ON true".repeat(tables - 1));
        let is_allowed = |sql: String| check_statement(&mut parse(&sql).expect("valid")).is_ok();
        assert!(is_allowed(format!("{} UNION {}", select(128), select(128))));
        assert!(is_allowed(format!("{}, ({})", select(127), select(128))));
        assert!(!is_allowed(select(129)));
    }
}
