//! Counts the steps and the depth of a parser, and unwinds the parser when either is used up. `parse_bounded` catches
//! the unwinding.

use std::cell::Cell;
use std::panic::resume_unwind;

use datafusion::sql::sqlparser::ast::Expr;
use datafusion::sql::sqlparser::parser::{Parser, ParserError};

/// What is left for one parser.
#[derive(Debug)]
pub(super) struct ParserBudget {
    steps: Cell<usize>,
    depth: Cell<usize>,
    /// Whether the next call of [`ParserBudget::parse_operand`] comes from its own call of the parser.
    is_entering: Cell<bool>,
}

/// The payload that unwinds the parser. After an error, the parser would only try its next reading.
pub(super) struct Exhausted;

impl ParserBudget {
    pub(super) fn new(steps: usize, depth: usize) -> Self {
        Self { steps: Cell::new(steps), depth: Cell::new(depth), is_entering: Cell::new(false) }
    }

    pub(super) fn step(&self) {
        take_one(&self.steps);
    }

    /// For [`Dialect::parse_prefix`]: lets the parser read an operand, and counts the operands that enclose it.
    pub(super) fn parse_operand(&self, parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
        if self.is_entering.replace(false) {
            return None;
        }
        self.step();
        take_one(&self.depth);
        self.is_entering.set(true);
        let operand = parser.parse_prefix();
        self.depth.set(self.depth.get() + 1);
        Some(operand)
    }
}

/// Unlike a panic, `resume_unwind` logs nothing.
fn take_one(left: &Cell<usize>) {
    left.set(left.get().checked_sub(1).unwrap_or_else(|| resume_unwind(Box::new(Exhausted))));
}
