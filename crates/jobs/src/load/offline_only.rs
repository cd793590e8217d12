//! Keeps a load in the catalog for as long as only the history has its rows, so that no put replaces their protected
//! features (`docs/internals/adr/0055-protected-features.md`).

use granary_auth::Caller;
use granary_offline_store::{Load, LoadOutcome, LoadRecord};
use granary_proto::internal::{OfflineOnlyRows, SetWarehouse};
use granary_types::FeatureGroup;

use crate::retry::with_retries;
use crate::{Context, Error};

impl Context {
    /// Records a load in the catalog, and then commits the load.
    pub(super) async fn commit_load(
        &self,
        load: Load,
        group: &FeatureGroup,
        record: LoadRecord,
    ) -> Result<LoadOutcome, Error> {
        let (Some(newest_event_us), Some(_)) = (load.newest_event_us(), &group.online) else {
            return Ok(load.commit(record).await?);
        };
        let call = load.call();
        let rows = OfflineOnlyRows {
            feature_group: group.id.0,
            load: Some(call),
            newest_event_us,
            written_at_us: self.runtime.now_micros(),
        };
        if let Err(error) = self.change_offline_only_rows(Some(rows), None).await {
            load.abort().await;
            return Err(error);
        }
        let outcome = load.commit(record).await;
        if matches!(outcome, Ok(LoadOutcome::Overtaken) | Err(granary_offline_store::Error::LoadOutdated { .. })) {
            self.settle_load(call).await?;
        }
        Ok(outcome?)
    }

    /// Records that both stores have the rows of a load, or that neither has.
    pub(super) async fn settle_load(&self, call: u64) -> Result<(), Error> {
        self.change_offline_only_rows(None, Some(call)).await
    }

    async fn change_offline_only_rows(
        &self,
        offline_only_rows: Option<OfflineOnlyRows>,
        settled_load: Option<u64>,
    ) -> Result<(), Error> {
        let Some((recorded, _)) = Box::pin(self.check_warehouse()).await? else { return Ok(()) };
        let change = SetWarehouse { offline_only_rows, settled_load, ..recorded.change() };
        let router = self.router.for_caller(Caller::trusted());
        Ok(Box::pin(with_retries(&self.runtime, || router.record_warehouse(change.clone()))).await?)
    }
}
