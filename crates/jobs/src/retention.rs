//! Sets the retention of a table.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use granary_auth::{Action, Caller, Resource};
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
            let details = json!({ "retention_seconds": request.retention_seconds });
            let audit = caller.authorize_change(Action::PurgeRecord, Resource::Group(&group), details)?;
            let set = async { Ok::<_, Error>(self.intact_table(&group).await?.set_retention(retention).await?) };
            audit.finish(set.await.map_err(ApiError::from))?;
            Ok(SetRetentionResponse {})
        })
    }
}
