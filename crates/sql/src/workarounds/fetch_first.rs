//! Writes `FETCH FIRST n ROWS ONLY` as `LIMIT n`, because DataFusion 55 refuses the standard's clause.
//!
//! Upstream: <https://github.com/apache/datafusion/pull/18691>.

use datafusion::error::{DataFusionError, Result};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{LimitClause, Query};

use crate::syntax::ast::number;
use crate::syntax::visitor::{Rewriter, rewrite_statement};

/// # Errors
/// For `WITH TIES` and `PERCENT`, and if a query also has a `LIMIT`.
pub(super) fn to_limit(statement: &mut Statement) -> Result<()> {
    let mut rewriter = FetchFirst { error: None };
    let _ = rewrite_statement(statement, &mut rewriter);
    rewriter.error.map_or(Ok(()), |message| Err(DataFusionError::Plan(message.to_owned())))
}

struct FetchFirst {
    error: Option<&'static str>,
}

impl Rewriter for FetchFirst {
    fn enter_query(&mut self, query: &mut Query) {
        let Some(fetch) = query.fetch.take() else { return };
        let no_limit = LimitClause::LimitOffset { limit: None, offset: None, limit_by: Vec::new() };
        match query.limit_clause.get_or_insert(no_limit) {
            _ if fetch.with_ties => {
                self.error = Some("WITH TIES is not supported: filter by rank() OVER (ORDER BY ...)")
            }
            _ if fetch.percent => {
                self.error = Some("PERCENT is not supported: filter by cume_dist() OVER (ORDER BY ...)")
            }
            LimitClause::LimitOffset { limit: limit @ None, .. } => {
                *limit = Some(fetch.quantity.unwrap_or_else(|| number("1")));
            }
            _ => self.error = Some("a query has LIMIT or FETCH, not both"),
        }
    }
}
