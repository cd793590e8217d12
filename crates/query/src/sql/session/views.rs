//! Reads a feature view as a table: the present values of the entities that have events in its longest window.
//!
//! The table is replaced by a point-in-time join of these entities, so it has the values and the permissions of a
//! training set.

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::error::Result;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{Query, TableAlias, TableFactor};
use datafusion::sql::sqlparser::parser::ParserError;
use granary_catalog::CatalogView;
use granary_offline_store::{EVENT_TIME, IS_DELETED};
use granary_sql::syntax::ast::{folded, parse_query};
use granary_sql::syntax::visitor::{Rewriter, rewrite_statement};
use granary_sql::{CATALOG, SCHEMA};
use granary_types::computed::{COMPUTED_AT, WindowView};
use granary_types::{ApiError, EventTime, FeatureGroup};
use granary_windows::{Layout, SECOND};

use crate::Error;
use crate::sql::Session;

/// Replaces the views after `FROM` and `JOIN`. A name that some `WITH` of the statement defines needs its schema to
/// mean the view. Returns these views.
pub(crate) fn expand(catalog: &CatalogView, statement: &mut Statement) -> Result<Vec<Arc<FeatureGroup>>> {
    let mut views = Views { catalog, with_names: HashSet::new(), expanded: Vec::new(), result: Ok(()) };
    if catalog.views().next().is_some() {
        let _ = rewrite_statement(statement, &mut views);
    }
    views.result?;
    Ok(views.expanded)
}

/// Refuses a view whose longest window reaches history that its source has lost to a retention. The join checks that only
/// for the entities that it is given, and the entities of the removed events are not among them.
pub(crate) async fn check_history(session: &Session, group: &Arc<FeatureGroup>, now_ns: i64) -> Result<(), Error> {
    let source = session.access().source_of(group)?;
    let Some(table) = session.table(&source, None).await?.table else { return Ok(()) };
    let tail_us = Layout::of(group.as_view()?).longest_window().tail(now_ns).div_euclid(1_000);
    let Some(removed) = table.removed_history()?.filter(|removed| removed.last_event_us >= tail_us) else {
        return Ok(());
    };
    let message = format!(
        "the retention of feature group {:?} has removed the events up to {}, and a window of feature view {:?} needs some of them",
        source.name,
        EventTime::from_micros(removed.last_event_us)?,
        group.name
    );
    Err(ApiError::invalid(message).into())
}

struct Views<'a> {
    catalog: &'a CatalogView,
    with_names: HashSet<String>,
    expanded: Vec<Arc<FeatureGroup>>,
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
            self.expanded.push(Arc::clone(group));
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
