//! Supports `events(group)` and `latest(group)` after `FROM`, by giving these tables the names
//! `group$events` and `group$latest`.

use datafusion::common::plan_err;
use datafusion::error::Result;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{Expr, Ident, TableAlias, TableFactor};
use granary_types::computed::without_version;

use crate::syntax::ast::{argument_expression, folded};
use crate::syntax::visitor::{Rewriter, rewrite_statement};

/// Changes `events(payments)` to `"payments$events" AS payments`, and likewise `latest`.
///
/// # Errors
/// If the argument is not one name.
pub(crate) fn resolve(statement: &mut Statement) -> Result<()> {
    let mut calls = Calls(Ok(()));
    let _ = rewrite_statement(statement, &mut calls);
    calls.0
}

struct Calls(Result<()>);

impl Rewriter for Calls {
    fn leave_table(&mut self, table: &mut TableFactor) {
        let TableFactor::Table { name, alias, args: args @ Some(_), .. } = table else { return };
        let function = name.to_string().to_lowercase();
        if function != "events" && function != "latest" {
            return;
        }
        let arguments: Vec<_> = args.take().iter().flat_map(|list| &list.args).map(argument_expression).collect();
        let [Some(Expr::Identifier(group))] = &arguments[..] else {
            self.0 = plan_err!("'{function}' takes the name of a feature group, as in {function}(payments)");
            return;
        };
        *name = Ident::with_quote('"', format!("{}${function}", folded(group))).into();
        let own_name = Ident { value: without_version(&group.value).to_owned(), ..group.clone() };
        alias.get_or_insert(TableAlias { explicit: true, name: own_name, columns: Vec::new(), at: None });
    }
}
