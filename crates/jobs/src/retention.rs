//! Sets the retention of a table.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use granary_auth::{Action, Caller, Resource};
use granary_offline_store::OfflineTable;
use granary_proto::v1::{SetRetentionRequest, SetRetentionResponse};
use granary_types::ApiError;
use serde_json::json;

use crate::{Context, Error};

/// A shorter retention is most likely in the wrong unit.
const RETENTION_MIN: Duration = Duration::from_hours(1);

impl Context {
    pub(crate) fn set_retention(
        self: Arc<Self>,
        caller: Caller,
        request: SetRetentionRequest,
    ) -> BoxFuture<'static, Result<SetRetentionResponse, Error>> {
        Box::pin(async move {
            let group = self.query.current_group(&caller, Action::PurgeRecord, &request.feature_group).await?;
            let retention = Duration::from_secs(request.retention_seconds);
            if !retention.is_zero() && retention < RETENTION_MIN {
                return Err(ApiError::invalid(format!(
                    "a retention is at least an hour: seconds={}",
                    retention.as_secs()
                ))
                .into());
            }
            let SetRetentionRequest { retention_seconds, history_reloaded, .. } = request;
            for view in self.views_of(std::slice::from_ref(&group)).0 {
                granary_views::check_retention(&view, retention_seconds)?;
            }
            let details = json!({ "retention_seconds": retention_seconds, "history_reloaded": history_reloaded });
            let audit = caller.authorize_change(Action::PurgeRecord, Resource::Group(&group), details)?;
            let set = async {
                let response = change_retention(self.intact_table(&group).await?, retention, history_reloaded).await?;
                self.record_change(std::slice::from_ref(&group)).await?;
                Ok::<_, Error>(response)
            };
            Ok(audit.finish(set.await.map_err(ApiError::from))?)
        })
    }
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
