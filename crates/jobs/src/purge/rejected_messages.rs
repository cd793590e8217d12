//! Erases the rejected messages that are about the purged records.
//!
//! A message that tells its record is found by that record alone. Any other message is erased if it mentions an identifier.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::RecordBatch;
use granary_auth::Caller;
use granary_ingest::columns::scalar_at;
use granary_offline_store::{Mentions, RowTest};
use granary_router::ListCommand;
use granary_types::rejected_messages::RECORD;
use granary_types::{FeatureGroup, FeatureGroupStatus, Scalar};

use super::{Purge, Target};
use crate::{Context, Error};

const COLUMNS: [&str; 3] = [RECORD, "key", "value"];
/// A message can have a quarter of a megabyte.
const PAGE_MESSAGES: usize = 32;

struct Search {
    records: HashSet<String>,
    mentions: Arc<Mentions>,
}

impl Search {
    /// Takes the values of the [`COLUMNS`].
    fn finds(&self, [record, key, value]: [Option<Scalar<'_>>; 3]) -> bool {
        let mentions =
            |part| matches!(part, Some(Scalar::Bytes(bytes)) if self.mentions.are_in(&String::from_utf8_lossy(bytes)));
        record.map_or_else(|| mentions(key) || mentions(value), |record| self.records.contains(&record.text()))
    }

    fn into_test(self) -> RowTest {
        Arc::new(move |rows: &RecordBatch| {
            let columns = COLUMNS.map(|name| rows.column_by_name(name));
            Ok((0..rows.num_rows()).map(|row| self.finds(columns.map(|column| scalar_at(column?, row)))).collect())
        })
    }
}

impl Context {
    /// Returns the groups that were searched.
    pub(super) async fn erase_rejected_messages(
        &self,
        purge: &mut Purge<'_>,
        targets: &[Target],
    ) -> Result<Vec<Arc<FeatureGroup>>, Error> {
        let (catalog, mut searched) = (Arc::clone(&purge.before), Vec::new());
        for group in catalog.groups_with_deleted().filter(|it| it.status != FeatureGroupStatus::Dropping) {
            let Some(rejected) = &group.rejected_messages else { continue };
            let Some(target) = targets.iter().find(|it| it.group.id == rejected.target.group) else { continue };
            let search =
                Search { records: target.records.iter().cloned().collect(), mentions: Arc::clone(&purge.mentions) };
            if group.offline.is_some() {
                self.erase_rows_that_refer(purge, group, (&COLUMNS, &search.into_test())).await?;
            } else if group.status == FeatureGroupStatus::Created {
                let records = self.find_online(group, &search).await?;
                if !records.is_empty() {
                    self.tell_rejecting_source(purge.job, group, &records).await?;
                    self.erase_target(purge, &Target { group: Arc::clone(group), records }, None).await?;
                }
            }
            purge.receipt.not_reached.push(format!(
                "the topic of the source {:?}, and those messages in {:?} whose record cannot be read",
                rejected.source, group.name
            ));
            searched.push(Arc::clone(group));
        }
        Ok(searched)
    }

    /// The ids of the messages in a group without a history.
    async fn find_online(&self, group: &FeatureGroup, search: &Search) -> Result<Vec<String>, Error> {
        let (router, mut ids, mut after) = (self.router.for_caller(Caller::trusted()), Vec::new(), None);
        let features: Vec<_> =
            COLUMNS.into_iter().filter(|name| group.schema.by_name(name).is_some()).map(str::to_owned).collect();
        loop {
            let (group, features) = (group.name.clone(), Some(features.clone()));
            let command =
                ListCommand { group, after, limit: PAGE_MESSAGES, soft_deleted: false, features, timeout: None };
            let page = router.list_records(command).await?;
            for message in page.records {
                let is_found = search.finds(COLUMNS.map(|name| message.record.as_ref()?.get(name)?.as_scalar()));
                ids.extend(is_found.then_some(message.identifier));
            }
            after = page.next;
            if after.is_none() {
                return Ok(ids);
            }
        }
    }
}
