//! Erases from the serving logs every answer that has one of the purged records.
//!
//! The rows are found by the identifier of each selection's record, and are then erased as records of the log.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow::array::AsArray;
use arrow::compute::cast;
use arrow::datatypes::DataType;
use granary_auth::{Action, Resource};
use granary_catalog::CatalogView;
use granary_offline_store::RowTest;
use granary_types::serving_log::{LOG_DELAY_MAX, LoggedSelection};
use granary_types::{FeatureGroup, FeatureGroupStatus};

use super::{Purge, Target};
use crate::{Context, Error};

/// So many records of a log are erased at a time.
const ROUND_RECORDS_MAX: usize = 100_000;

/// The identifiers to search for, by the name of a column.
type Wanted = HashMap<String, HashSet<String>>;

impl Context {
    /// Returns the logs that were searched.
    pub(super) async fn erase_in_serving_logs(
        &self,
        purge: &mut Purge<'_>,
        records: &[String],
    ) -> Result<Vec<Arc<FeatureGroup>>, Error> {
        self.query.sync_catalog().await?;
        let (catalog, job, mut searches) = (Arc::clone(&self.catalog.borrow()), purge.job, Vec::new());
        for log in catalog.groups_with_deleted().filter(|it| it.status != FeatureGroupStatus::Dropping) {
            let wanted = wanted_in(&catalog, log, &job.groups, records);
            searches.extend((!wanted.is_empty()).then(|| (Arc::clone(log), Arc::new(wanted))));
            if has_derived_values(&catalog, log, &job.groups) {
                purge.receipt.not_reached.push(
                    match job.caller.may(Action::DescribeFeatureGroup, Resource::Group(log))? {
                        true => format!(
                            "the values of views in the serving log {:?}, which can be purged by its keys",
                            log.name
                        ),
                        false => "the values of views in a serving log that the caller may not describe".to_owned(),
                    },
                );
            }
        }
        if searches.is_empty() {
            return Ok(Vec::new());
        }
        job.step("wait for the serving logs");
        self.runtime.sleep(LOG_DELAY_MAX).await;
        for (log, wanted) in &searches {
            let columns: Vec<_> = wanted.keys().map(String::as_str).collect();
            self.erase_rows_that_refer(purge, log, (&columns, &has_any(Arc::clone(wanted)))).await?;
        }
        Ok(searches.into_iter().map(|(log, _)| log).collect())
    }

    /// Erases the records of a group whose rows pass a test of some columns. Erases also if no row is found, because an interrupted
    /// purge may have left earlier versions of the table.
    pub(super) async fn erase_rows_that_refer(
        &self,
        purge: &mut Purge<'_>,
        group: &Arc<FeatureGroup>,
        (columns, test): (&[&str], &RowTest),
    ) -> Result<(), Error> {
        self.query.wait_until_trimmed(group.id).await?;
        loop {
            purge.job.step("search the logged answers and the rejected messages");
            let Some(table) = self.table_to_purge(group).await? else { return Ok(()) };
            let records = table.records_with(columns, test, ROUND_RECORDS_MAX).await?;
            let target = Target { group: Arc::clone(group), records: records.into_iter().collect() };
            if !target.records.is_empty() {
                self.tell_rejecting_source(purge.job, group, &target.records).await?;
            }
            self.erase_target(purge, &target, None).await?;
            if target.records.len() < ROUND_RECORDS_MAX {
                return Ok(());
            }
        }
    }
}

fn has_any(wanted: Arc<Wanted>) -> RowTest {
    Arc::new(move |rows| {
        let mut found = vec![false; rows.num_rows()];
        for (column, wanted) in wanted.iter() {
            let texts = cast(rows.column(rows.schema_ref().index_of(column)?), &DataType::Utf8)?;
            for (is_found, text) in found.iter_mut().zip(texts.as_string::<i32>()) {
                *is_found |= text.is_some_and(|text| wanted.contains(text));
            }
        }
        Ok(found)
    })
}

/// Empty unless `log` is a serving log whose keys are identifiers of the `purged` groups, or is purged itself.
fn wanted_in(catalog: &CatalogView, log: &FeatureGroup, purged: &[Arc<FeatureGroup>], records: &[String]) -> Wanted {
    let (is_purged_itself, mut wanted) = (purged.iter().any(|group| group.id == log.id), Wanted::new());
    for selection in log.serving_log.iter().flat_map(|layout| &layout.selections) {
        if is_purged_itself || purged.iter().any(|group| is_keyed_by(catalog, selection, group)) {
            let canonical = |record: &String| match catalog.group_by_id(selection.group) {
                Some(group) => Some(group.parse_identifier(record.clone()).ok()?.text()),
                None => Some(record.clone()),
            };
            let column = log.schema.features()[usize::from(selection.record.0)].name.clone();
            wanted.insert(column, records.iter().filter_map(canonical).collect());
        }
    }
    wanted
}

/// Whether a selection reads a group, or a window view whose key is the group's key.
fn is_keyed_by(catalog: &CatalogView, selection: &LoggedSelection, group: &FeatureGroup) -> bool {
    let view = catalog.group_by_id(selection.group).and_then(|it| it.view.as_ref()).filter(|it| it.source == group.id);
    selection.group == group.id || view.is_some_and(|view| view.has_key_of(group))
}

/// Whether a log has values that were computed from the `purged` groups, and that have other keys than these groups.
fn has_derived_values(catalog: &CatalogView, log: &FeatureGroup, purged: &[Arc<FeatureGroup>]) -> bool {
    log.serving_log.iter().flat_map(|layout| &layout.selections).any(|selection| {
        let reads =
            |group: &FeatureGroup| catalog.group_by_id(selection.group).is_some_and(|it| it.reads(group.id, None));
        purged.iter().any(|group| reads(group) && !is_keyed_by(catalog, selection, group))
    })
}
