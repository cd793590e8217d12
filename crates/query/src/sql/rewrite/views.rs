//! Reads a feature view as a table: the present values of the entities that have events in its longest window.
//!
//! The table is replaced by a point-in-time join of these entities, so it has the values and the permissions of a
//! training set.

use std::collections::HashSet;

use datafusion::error::Result;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{Query, TableAlias, TableFactor};
use datafusion::sql::sqlparser::parser::ParserError;
use granary_catalog::CatalogView;
use granary_offline_store::{EVENT_TIME, IS_DELETED};
use granary_types::FeatureGroup;
use granary_types::computed::{COMPUTED_AT, WindowView};
use granary_windows::{Layout, SECOND};

use super::ast::{folded, parse_query};
use super::visitor::{Rewriter, rewrite_statement};
use crate::sql::{CATALOG, SCHEMA};

/// Replaces the views after `FROM` and `JOIN`. A name that some `WITH` of the statement defines needs its schema to
/// mean the view.
pub(crate) fn expand(catalog: &CatalogView, statement: &mut Statement) -> Result<()> {
    let mut views = Views { catalog, with_names: HashSet::new(), result: Ok(()) };
    if catalog.views().next().is_some() {
        let _ = rewrite_statement(statement, &mut views);
    }
    Ok(views.result?)
}

struct Views<'a> {
    catalog: &'a CatalogView,
    with_names: HashSet<String>,
    result: Result<(), ParserError>,
}

impl Rewriter for Views<'_> {
    fn enter_query(&mut self, query: &mut Query) {
        self.with_names
            .extend(query.with.iter().flat_map(|with| &with.cte_tables).map(|it| it.alias.name.value.to_lowercase()));
    }

    fn leave_table(&mut self, table: &mut TableFactor) {
        let TableFactor::Table { name, alias, args: None, sample: None, .. } = table else { return };
        let parts: Vec<_> = name.0.iter().filter_map(|part| part.as_ident()).collect();
        let Some((&name, path)) = parts.split_last() else { return };
        let is_group =
            path.len() <= 2 && path.iter().rev().zip([SCHEMA, CATALOG]).all(|(part, own)| folded(part) == own);
        if is_group
            && !(path.is_empty() && self.with_names.contains(&name.value.to_lowercase()))
            && let Some(group) = self.catalog.group_in_any_case(&name.value)
            && let Some(view) = &group.view
        {
            let alias =
                alias.take().or(Some(TableAlias { explicit: true, name: name.clone(), columns: Vec::new(), at: None }));
            match parse_query(&query_of(group, view)) {
                Ok(subquery) => *table = TableFactor::Derived { lateral: false, subquery, alias, sample: None },
                Err(error) => self.result = Err(error),
            }
        }
    }
}

fn query_of(group: &FeatureGroup, view: &WindowView) -> String {
    let (name, source, seconds) =
        (group.reference(), &view.source_name, Layout::of(view).longest_window().reach() / SECOND);
    let keys: String = view
        .keys
        .iter()
        .zip(group.key_features())
        .map(|(key, it)| format!("try({}) AS \"{}\", ", key.sql, it.name))
        .collect();
    let are_keys: Vec<_> = group.key_features().map(|key| format!("CAST(\"{}\" AS varchar) <> ''", key.name)).collect();
    format!(
        "SELECT * FROM point_in_time_join((
           SELECT DISTINCT * FROM (
             SELECT {keys} arrow_cast(now(), 'Timestamp(Microsecond, Some(\"UTC\"))') AS {COMPUTED_AT}
             FROM {CATALOG}.{SCHEMA}.\"{source}\"
             WHERE NOT {IS_DELETED} AND {EVENT_TIME} BETWEEN now() - INTERVAL '{seconds} seconds' AND now())
           WHERE {}), '{COMPUTED_AT}', feature_group('{name}'))",
        are_keys.join(" AND ")
    )
}
