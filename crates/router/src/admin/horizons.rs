//! Gives a horizon to each feature group that had rows from the future before its upgrade, and takes it from the others.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use granary_catalog::CatalogView;
use granary_proto::v1::UpdateTagsRequest;
use granary_types::horizon::{HORIZON_TAG, UNDECIDED};
use granary_types::{Error, FeatureGroup};

use crate::{ListCommand, Router};

const RETRY_PAUSE: Duration = Duration::from_secs(5);
const PAGE_RECORDS: usize = 1_000;
const DAY_US: u64 = 86_400_000_000;

/// Returns how far a row of a group's history was ahead of its write at most, in microseconds.
type LeadOfHistory<'a> = &'a (dyn Fn(Arc<FeatureGroup>) -> BoxFuture<'static, Result<i64, Error>> + Sync);

impl Router {
    /// Decides about the groups without an offline store in the background. Query services decide about the others.
    pub fn start_deciding_horizons(&self) {
        let router = self.clone();
        self.context.runtime.spawn_until_shutdown("horizons", async move { router.decide_horizons(None).await });
    }

    /// Decides about the groups with an offline store if it gets `history`, and else about the others. Ends with the process.
    pub async fn decide_horizons(&self, history: Option<LeadOfHistory<'_>>) {
        let undecided = |catalog: &CatalogView| -> Vec<_> {
            let own = catalog.groups().filter(|group| group.offline.is_some() == history.is_some());
            own.filter(|group| group.tags.get(HORIZON_TAG).is_some_and(|it| it == UNDECIDED)).cloned().collect()
        };
        let mut catalog = self.context.catalog.clone();
        while catalog.wait_for(|catalog| !undecided(catalog).is_empty()).await.is_ok() {
            for group in undecided(&self.context.view()) {
                if let Err(error) = self.decide_horizon(&group, history).await {
                    tracing::warn!(%error, group = group.name, "cannot look for rows from the future, trying again");
                }
            }
            self.context.runtime.sleep(RETRY_PAUSE).await;
        }
    }

    async fn decide_horizon(&self, group: &Arc<FeatureGroup>, history: Option<LeadOfHistory<'_>>) -> Result<(), Error> {
        let mut lead_us = if let Some(history) = history { history(Arc::clone(group)).await? } else { 0 };
        let mut page = group.online.as_ref().map(|_| None);
        while let Some(after) = page {
            let (name, features) = (group.name.clone(), Some(vec![group.event_time_feature().name.clone()]));
            let command =
                ListCommand { group: name, after, limit: PAGE_RECORDS, soft_deleted: false, features, timeout: None };
            let (listed, now_us) = (self.list_records(command).await?, self.context.runtime.now_micros());
            let leads = listed.records.iter().filter_map(|it| Some(it.record.as_ref()?.event_time.micros() - now_us));
            (lead_us, page) = (leads.fold(lead_us, i64::max), listed.next.map(Some));
        }
        let mut request = UpdateTagsRequest { feature_group: group.name.clone(), ..UpdateTagsRequest::default() };
        let lead_us = u64::try_from(lead_us).unwrap_or(0);
        if Duration::from_micros(lead_us) > self.context.settings.event_time_ahead_max {
            // Twice as much, because the next forecast may reach further.
            request.set.insert(HORIZON_TAG.to_owned(), format!("{}d", (2 * lead_us).div_ceil(DAY_US)));
        } else {
            request.remove.push(HORIZON_TAG.to_owned());
        }
        // The owner may have decided meanwhile.
        let present = self.describe_feature_group(&group.name).await?;
        if present.id == group.id && present.tags.get(HORIZON_TAG) == group.tags.get(HORIZON_TAG) {
            self.update_tags(request).await?;
        }
        Ok(())
    }
}
