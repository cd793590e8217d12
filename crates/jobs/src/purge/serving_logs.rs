//! Erases from the serving logs every answer that has one of the purged records.
//!
//! The rows are found by the identifier of each selection's record, and are then erased as records of the log.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use granary_auth::{Action, Resource};
use granary_catalog::CatalogView;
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
        let oldest_version = purge.receipt.oldest_version;
        for (log, wanted) in &searches {
            self.erase_in_log(purge, log, wanted).await?;
        }
        let logs: Vec<_> = searches.into_iter().map(|(log, _)| log).collect();
        if job.groups.iter().all(|group| group.serving_log.is_none()) {
            purge.receipt.oldest_version = oldest_version;
        }
        self.record_change(&logs).await.map(|()| logs)
    }

    /// Erases also if no row is found, because an interrupted purge may have left earlier versions of the table.
    async fn erase_in_log(
        &self,
        purge: &mut Purge<'_>,
        log: &Arc<FeatureGroup>,
        wanted: &Arc<Wanted>,
    ) -> Result<(), Error> {
        self.query.wait_until_trimmed(log.id).await?;
        loop {
            purge.job.step("search the serving logs");
            let Some(table) = self.table_to_purge(log).await? else { return Ok(()) };
            let records = table.records_with(Arc::clone(wanted), ROUND_RECORDS_MAX).await?;
            let target = Target { group: Arc::clone(log), records: records.into_iter().collect() };
            self.erase_target(purge, &target).await?;
            if target.records.len() < ROUND_RECORDS_MAX {
                return Ok(());
            }
        }
    }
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
    let own = group.key_features().map(|feature| feature.ordinal);
    let has_its_key = view.is_some_and(|it| it.keys.iter().flat_map(|key| &key.variables).map(|it| it.ordinal).eq(own));
    selection.group == group.id || has_its_key
}

/// Whether a log has values that were computed from the `purged` groups, and that have other keys than these groups.
fn has_derived_values(catalog: &CatalogView, log: &FeatureGroup, purged: &[Arc<FeatureGroup>]) -> bool {
    log.serving_log.iter().flat_map(|layout| &layout.selections).any(|selection| {
        let reads =
            |group: &FeatureGroup| catalog.group_by_id(selection.group).is_some_and(|it| it.reads(group.id, None));
        purged.iter().any(|group| reads(group) && !is_keyed_by(catalog, selection, group))
    })
}
