//! Writes comparisons of rows as comparisons of their fields.
//!
//! DataFusion 55 compares `(a, b)` as a struct, in which a null equals a null and is less than every value. A hash join on such
//! structs also loses rows. `(a, b) < (x, y)` becomes `a < x OR (a = x AND b < y)`.
//!
//! Upstream: <https://github.com/apache/datafusion/pull/21054>.

use datafusion::common::{Result, plan_err};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{BinaryOperator as Op, Expr, FunctionArguments};

use crate::syntax::ast::{argument_expression, binary, not};
use crate::syntax::visitor::{Rewriter, rewrite_statement};

/// The most text that the copies of fields may add to a statement. Nested comparisons multiply it.
const COPIED_BYTES_MAX: usize = 1 << 20;
/// The most fields of a row. The rewritten comparison is that deep. Longer rows stay structs, whose comparison is refused.
const FIELDS_MAX: usize = 32;

/// # Errors
/// For a row before `IN (subquery)`, and if the result would be too long.
pub(super) fn to_fields(statement: &mut Statement) -> Result<()> {
    let mut rewriter = RowComparisons { copied_bytes: 0, has_subquery: false };
    let _ = rewrite_statement(statement, &mut rewriter);
    if rewriter.has_subquery {
        return plan_err!("IN over a subquery with several columns is not supported: write a join, or EXISTS");
    }
    if rewriter.copied_bytes > COPIED_BYTES_MAX {
        return plan_err!("the statement compares too many rows: write a join with VALUES");
    }
    Ok(())
}

struct RowComparisons {
    copied_bytes: usize,
    has_subquery: bool,
}

impl Rewriter for RowComparisons {
    fn leave_expression(&mut self, expr: &mut Expr) {
        let rewritten = match &*expr {
            Expr::BinaryOp { left, op, right } => self.compare(left, op, right),
            Expr::IsNotDistinctFrom(left, right) => self.is_not_distinct(left, right),
            Expr::IsDistinctFrom(left, right) => self.is_not_distinct(left, right).map(not),
            Expr::InList { expr, list, negated } => {
                let equalities: Option<Vec<Expr>> = list.iter().map(|row| self.compare(expr, &Op::Eq, row)).collect();
                equalities.and_then(|all| joined(all, &Op::Or)).map(|any| if *negated { not(any) } else { any })
            }
            Expr::InSubquery { expr, .. } => {
                self.has_subquery |= fields(expr).is_some_and(|fields| fields.len() > 1);
                None
            }
            _ => None,
        };
        if let Some(rewritten) = rewritten {
            *expr = Expr::Nested(Box::new(rewritten));
        }
    }
}

impl RowComparisons {
    /// `None` unless both sides are rows of the same length.
    fn compare(&mut self, left: &Expr, op: &Op, right: &Expr) -> Option<Expr> {
        let strict = match op {
            Op::NotEq => return self.compare(left, &Op::Eq, right).map(not),
            Op::Eq => Op::Eq,
            Op::Lt | Op::LtEq => Op::Lt,
            Op::Gt | Op::GtEq => Op::Gt,
            _ => return None,
        };
        let mut pairs = self.pairs(left, right)?.into_iter().rev();
        let last = self.compare_field(&pairs.next()?, op);
        Some(pairs.fold(last, |rest, pair| {
            let tie = binary(self.compare_field(&pair, &Op::Eq), Op::And, rest);
            if strict == Op::Eq { tie } else { binary(self.compare_field(&pair, &strict), Op::Or, tie) }
        }))
    }

    fn compare_field(&mut self, (left, right): &(Expr, Expr), op: &Op) -> Expr {
        self.compare(left, op, right).unwrap_or_else(|| binary(left.clone(), op.clone(), right.clone()))
    }

    fn is_not_distinct(&mut self, left: &Expr, right: &Expr) -> Option<Expr> {
        let nested = |field| Box::new(Expr::Nested(Box::new(field)));
        let pairs = self.pairs(left, right)?.into_iter();
        joined(pairs.map(|(left, right)| Expr::IsNotDistinctFrom(nested(left), nested(right))).collect(), &Op::And)
    }

    fn pairs(&mut self, left: &Expr, right: &Expr) -> Option<Vec<(Expr, Expr)>> {
        let (lefts, rights) = (fields(left)?, fields(right)?);
        self.copied_bytes += left.to_string().len() + right.to_string().len();
        let fits = lefts.len() == rights.len() && lefts.len() <= FIELDS_MAX && self.copied_bytes <= COPIED_BYTES_MAX;
        fits.then(|| lefts.into_iter().zip(rights).collect())
    }
}

/// The fields of `(a, b)` or `ROW(a, b)`, also after Trino's dialect has translated the call.
fn fields(row: &Expr) -> Option<Vec<Expr>> {
    match row {
        Expr::Nested(inner) => fields(inner),
        Expr::Tuple(fields) => Some(fields.clone()),
        Expr::Function(call) => {
            let FunctionArguments::List(list) = &call.args else { return None };
            let arguments = list.args.iter().map(argument_expression);
            match call.name.to_string().to_lowercase().as_str() {
                "row" => arguments.collect(),
                "named_struct" if list.args.first()?.to_string() == "'field0'" => {
                    arguments.skip(1).step_by(2).collect()
                }
                _ => None,
            }
        }
        _ => None,
    }
}

/// Joins conditions in a balanced tree, so that a long list needs little stack.
fn joined(mut conditions: Vec<Expr>, op: &Op) -> Option<Expr> {
    if conditions.len() <= 1 {
        return conditions.pop();
    }
    let second_half = conditions.split_off(conditions.len() / 2);
    Some(binary(joined(conditions, op)?, op.clone(), joined(second_half, op)?))
}
