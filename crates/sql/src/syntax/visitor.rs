//! A visitor that changes parts of a parsed statement.
//!
//! sqlparser's [`VisitMut`] is generic, and the compiler generates half a megabyte of code for each type of visitor. So
//! there is only one, which calls a [`Rewriter`] as a trait object.

use std::ops::ControlFlow;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{Expr, Query, Select, TableFactor, VisitMut, VisitorMut};

/// Changes parts of a statement.
pub trait Rewriter {
    /// Called before the parts of a query.
    fn enter_query(&mut self, _query: &mut Query) {}

    /// Called after the parts of a query.
    fn leave_query(&mut self, _query: &mut Query) {}

    /// Called before the parts of a SELECT.
    fn enter_select(&mut self, _select: &mut Select) {}

    /// Called after the parts of a SELECT.
    fn leave_select(&mut self, _select: &mut Select) {}

    /// Called before the operands of an expression.
    fn enter_expression(&mut self, _expression: &mut Expr) {}

    /// Called after the operands of an expression.
    fn leave_expression(&mut self, _expression: &mut Expr) {}

    /// Called for each table or subquery after `FROM`. `Break` ends the visit.
    fn enter_table(&mut self) -> ControlFlow<()> {
        ControlFlow::Continue(())
    }

    /// Called after the parts of a table or subquery.
    fn leave_table(&mut self, _table: &mut TableFactor) {}
}

/// Rewrites a statement, also behind `EXPLAIN`. Returns `Break` if the rewriter did.
pub fn rewrite_statement(statement: &mut Statement, rewriter: &mut dyn Rewriter) -> ControlFlow<()> {
    match statement {
        Statement::Statement(sql) => sql.visit(&mut Visitor(rewriter)),
        Statement::Explain(explain) => rewrite_statement(&mut explain.statement, rewriter),
        // These statements are refused after planning.
        Statement::CreateExternalTable(_) | Statement::CopyTo(_) | Statement::Reset(_) => ControlFlow::Continue(()),
    }
}

/// Rewrites an expression.
pub fn rewrite_expression(expression: &mut Expr, rewriter: &mut dyn Rewriter) -> ControlFlow<()> {
    expression.visit(&mut Visitor(rewriter))
}

/// Rewrites a SELECT.
pub(crate) fn rewrite_select(select: &mut Select, rewriter: &mut dyn Rewriter) -> ControlFlow<()> {
    select.visit(&mut Visitor(rewriter))
}

struct Visitor<'a>(&'a mut dyn Rewriter);

impl VisitorMut for Visitor<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        self.0.enter_query(query);
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        self.0.leave_query(query);
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        self.0.leave_select(select);
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        self.0.enter_select(select);
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, _: &mut TableFactor) -> ControlFlow<()> {
        self.0.enter_table()
    }

    fn post_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        self.0.leave_table(table);
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expression: &mut Expr) -> ControlFlow<()> {
        self.0.enter_expression(expression);
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expression: &mut Expr) -> ControlFlow<()> {
        self.0.leave_expression(expression);
        ControlFlow::Continue(())
    }
}
