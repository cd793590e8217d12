//! The names of output columns as the user wrote them.
//!
//! The rest of the translation converts names to lower case, but Athena returns `Id` for `SELECT Id`. Columns without a
//! name are called `_col0`, `_col1` and so on.

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{Expr, Ident, Query, Select, SelectItem, SetExpr, Statement as SqlStatement};

/// The names in the outermost SELECT.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ColumnLabels {
    /// A name or none for each column.
    All(Vec<Option<String>>),
    /// The names before and after a `*`, which stands for the other columns.
    AroundStar { before: Vec<Option<String>>, after: Vec<Option<String>> },
    /// Not known, so the columns keep the names of the plan.
    Unknown,
}

impl ColumnLabels {
    pub(super) fn of(statement: &Statement) -> Self {
        let Statement::Statement(sql) = statement else { return Self::Unknown };
        let SqlStatement::Query(query) = sql.as_ref() else { return Self::Unknown };
        let Some(select) = outermost(query) else { return Self::Unknown };
        let mut parts: Vec<Vec<Option<String>>> = vec![Vec::new()];
        for item in &select.projection {
            match item {
                SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..) => parts.push(Vec::new()),
                SelectItem::UnnamedExpr(Expr::Identifier(name)) => push(&mut parts, Some(name)),
                SelectItem::UnnamedExpr(Expr::CompoundIdentifier(path)) => push(&mut parts, path.last()),
                SelectItem::ExprWithAlias { alias, .. } => push(&mut parts, Some(alias)),
                _ => push(&mut parts, None),
            }
        }
        let mut parts = parts.into_iter();
        match (parts.next(), parts.next(), parts.next()) {
            (Some(all), None, _) => Self::All(all),
            (Some(before), Some(after), None) => Self::AroundStar { before, after },
            _ => Self::Unknown,
        }
    }

    /// The names of the output columns. `columns` are their names in the plan.
    pub(crate) fn apply(&self, columns: &[&str]) -> Vec<String> {
        let of = |index: usize, label: &Option<String>| label.clone().unwrap_or_else(|| format!("_col{index}"));
        let written = |labels: &[Option<String>], first: usize| {
            labels.iter().enumerate().map(|(index, label)| of(first + index, label)).collect::<Vec<_>>()
        };
        match self {
            Self::All(all) if all.len() == columns.len() => written(all, 0),
            Self::AroundStar { before, after } if before.len() + after.len() <= columns.len() => {
                let tail = columns.len() - after.len();
                let mut names = written(before, 0);
                names.extend(columns[before.len()..tail].iter().map(|name| (*name).to_owned()));
                names.extend(written(after, tail));
                names
            }
            _ => columns.iter().map(|name| (*name).to_owned()).collect(),
        }
    }
}

fn push(parts: &mut [Vec<Option<String>>], name: Option<&Ident>) {
    if let Some(part) = parts.last_mut() {
        part.push(name.map(|name| name.value.clone()));
    }
}

fn outermost(query: &Query) -> Option<&Select> {
    let mut body = query.body.as_ref();
    loop {
        match body {
            SetExpr::Select(select) => return Some(select),
            SetExpr::Query(query) => body = query.body.as_ref(),
            SetExpr::SetOperation { left, .. } => body = left,
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::trino::rewrite::rewrite;

    fn labels(sql: &str, columns: &[&str]) -> Vec<String> {
        rewrite(sql).expect("a query").labels.apply(columns)
    }

    #[test]
    fn output_columns_must_have_the_names_that_were_written() {
        assert_eq!(
            labels("SELECT Id, t.\"X.1\", 1, count(*) AS N FROM t", &["id", "x.1", "a", "n"]),
            ["Id", "X.1", "_col2", "N"]
        );
        assert_eq!(labels("SELECT *, 1 AS One FROM t", &["a", "b", "one"]), ["a", "b", "One"]);
        assert_eq!(labels("SELECT Id FROM t UNION ALL SELECT b FROM u", &["id"]), ["Id"]);
        assert_eq!(labels("SELECT a.*, b.* FROM a, b", &["x", "y"]), ["x", "y"]);
    }
}
