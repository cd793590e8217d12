//! Sets the retention of a table: for a caller, and as a definition has declared it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use granary_auth::{Action, Caller, Resource};
use granary_catalog::CatalogView;
use granary_offline_store::OfflineTable;
use granary_proto::v1::{SetRetentionRequest, SetRetentionResponse};
use granary_query::QueryChecker;
use granary_runtime::Backoff;
use granary_types::{ApiError, FeatureGroup};
use serde_json::json;

use crate::{Context, Error};

/// A shorter retention is most likely in the wrong unit.
const RETENTION_MIN: Duration = Duration::from_hours(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);

impl Context {
    /// Gives each table its declared retention, until this process stops.
    pub(crate) fn maintain_retentions(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (mut catalog, mut backoff) =
                (self.catalog.clone(), Backoff::new(Duration::from_millis(100), RETRY_PAUSE_MAX));
            while catalog.wait_for(|it| !with_other_retention(it).is_empty()).await.is_ok() {
                let groups = with_other_retention(&catalog.borrow());
                for group in groups {
                    if let Err(error) = self.set_declared_retention(&group.reference()).await.map_err(ApiError::from) {
                        tracing::warn!(group = group.name, %error, "cannot set the retention, trying again");
                    }
                }
                if with_other_retention(&catalog.borrow()).is_empty() {
                    backoff.reset();
                }
                self.runtime.sleep(backoff.next_pause(&self.runtime)).await;
            }
        })
    }

    async fn set_declared_retention(&self, name: &str) -> Result<(), Error> {
        self.query.check_cluster()?;
        let group = self.query.current_group(&Caller::trusted(), Action::PurgeRecord, name).await?;
        let Some(seconds) = group.declared_retention_seconds else { return Ok(()) };
        self.intact_table(&group).await?.set_retention(Duration::from_secs(seconds)).await?;
        self.record_change(&[group]).await
    }

    pub(crate) fn set_retention(
        self: Arc<Self>,
        caller: Caller,
        request: SetRetentionRequest,
    ) -> BoxFuture<'static, Result<SetRetentionResponse, Error>> {
        Box::pin(async move {
            let group = self.query.current_group(&caller, Action::PurgeRecord, &request.feature_group).await?;
            caller.authorize_removal(&group)?;
            let retention = Duration::from_secs(request.retention_seconds);
            if !retention.is_zero() && retention < RETENTION_MIN {
                return Err(ApiError::invalid(format!(
                    "a retention is at least an hour: seconds={}",
                    retention.as_secs()
                ))
                .into());
            }
            let SetRetentionRequest { retention_seconds, history_reloaded, .. } = request;
            let catalog = Arc::clone(&self.catalog.borrow());
            check_views(&catalog, &group, retention_seconds)?;
            let details = json!({ "retention_seconds": retention_seconds, "history_reloaded": history_reloaded });
            let audit = caller.authorize_change(Action::PurgeRecord, Resource::Group(&group), details)?;
            let set = async {
                if group.declared_retention_seconds.is_some() && !history_reloaded {
                    self.router.for_caller(Caller::trusted()).declare_retention(&group, retention_seconds).await?;
                }
                let response = change_retention(self.intact_table(&group).await?, retention, history_reloaded).await?;
                self.record_change(std::slice::from_ref(&group)).await?;
                Ok::<_, Error>(response)
            };
            Ok(audit.finish(set.await.map_err(ApiError::from))?)
        })
    }
}

/// Refuses a retention that is shorter than what the views of a group read.
fn check_views(catalog: &CatalogView, group: &FeatureGroup, seconds: u64) -> Result<(), Error> {
    let (checker, find) = (QueryChecker::default(), |id| {
        Some((Arc::clone(catalog.group_by_id(id)?), if id == group.id { seconds } else { 0 }))
    });
    for view in catalog.groups_with_versions().filter(|view| view.reads(group.id, None)) {
        granary_views::check_retention(view, seconds)?;
        checker.check_retentions(view, &find)?;
    }
    Ok(())
}

fn with_other_retention(catalog: &CatalogView) -> Vec<Arc<FeatureGroup>> {
    catalog
        .groups_with_versions()
        .filter(|it| catalog.retention_seconds(it) != catalog.table_retention_seconds(it.id))
        .cloned()
        .collect()
}

async fn change_retention(
    mut table: OfflineTable,
    retention: Duration,
    history_reloaded: bool,
) -> Result<SetRetentionResponse, Error> {
    if !history_reloaded {
        table.set_retention(retention).await?;
    } else if table.retention()?.unwrap_or_default() == retention {
        table.note_reload().await?;
    } else {
        let message = "the table has another retention: first set this one, then load the removed history, and then state that it is reloaded";
        return Err(ApiError::invalid(message).into());
    }
    Ok(SetRetentionResponse { removed_until_us: table.removed_history()?.map(|removed| removed.last_event_us) })
}
