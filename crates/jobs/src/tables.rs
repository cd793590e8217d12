//! Finds the groups and opens the tables for calls that change them, and sets their retention.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use granary_auth::{Action, Caller, Resource};
use granary_offline_store::OfflineTable;
use granary_proto::v1::{SetRetentionRequest, SetRetentionResponse};
use granary_types::{ApiError, ErrorKind, FeatureGroup};
use serde_json::json;

use crate::Context;
use crate::Error;

/// A shorter retention is most likely in the wrong unit.
const RETENTION_MIN: Duration = Duration::from_hours(1);

impl Context {
    /// Opens a group's table, and creates it if it never had one.
    ///
    /// # Errors
    /// `Corrupt` if it has lost acknowledged events or loads: files that its log does not name may be their only copy.
    pub(crate) async fn intact_table(&self, group: &FeatureGroup) -> Result<OfflineTable, Error> {
        self.warehouse.check_loads(group, None).await?;
        let trimmed = self.query.trimmed_events(group.id).await?;
        if trimmed.is_empty() {
            return Ok(self.warehouse.table(group).await?);
        }
        if let Some(mut table) = self.warehouse.existing_table(group).await? {
            let offsets = table.offsets(&trimmed.iter().map(|(stream, _)| *stream).collect::<Vec<_>>()).await?;
            if trimmed.iter().all(|(stream, last)| offsets[stream] >= *last) {
                return Ok(table);
            }
        }
        let message = "the table has lost acknowledged events: restore it, or see `granary offline accept-data-loss`";
        Err(ApiError::new(ErrorKind::Corrupt, message).into())
    }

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
