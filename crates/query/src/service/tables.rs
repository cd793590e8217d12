//! Finds the groups and opens the tables for calls that change them, and sets their retention.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use granary_auth::{Action, Caller, Resource};
use granary_offline_store::OfflineTable;
use granary_proto::v1::{SetRetentionRequest, SetRetentionResponse};
use granary_types::{Error as Refusal, ErrorKind, FeatureGroup};
use serde_json::json;

use super::Inner;
use crate::Error;

/// The longest name of a training set or a load, in bytes.
const NAME_LEN_MAX: usize = 128;
/// A shorter retention is most likely in the wrong unit.
const RETENTION_MIN: Duration = Duration::from_hours(1);

impl Inner {
    /// Finds a group with all features that it has now, on which the caller may take `action`.
    pub(super) async fn current_group(
        &self,
        caller: &Caller,
        action: Action,
        name: &str,
    ) -> Result<Arc<FeatureGroup>, Error> {
        self.catalog_sync.run(self.settings.node_call_timeout).await?;
        let catalog = Arc::clone(&self.catalog.borrow());
        let Some(group) = catalog.group(name) else {
            caller.authorize(action, Resource::group_named(name))?;
            return Err(caller.conceal_groups(action, catalog.unknown_group(name)).into());
        };
        caller.authorize(action, Resource::Group(group))?;
        Ok(Arc::clone(group))
    }

    /// Opens a group's table, and creates it if it never had one.
    ///
    /// # Errors
    /// `Corrupt` if it has lost acknowledged events or loads: files that its log does not name may be their only copy.
    pub(super) async fn intact_table(&self, group: &FeatureGroup) -> Result<OfflineTable, Error> {
        self.warehouse.check_loads(group, None).await?;
        let trimmed = self.offline_waiter.trimmed_events(group.id).await?;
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
        Err(Refusal::new(ErrorKind::Corrupt, message).into())
    }

    pub(super) fn set_retention(
        self: Arc<Self>,
        caller: Caller,
        request: SetRetentionRequest,
    ) -> BoxFuture<'static, Result<SetRetentionResponse, Error>> {
        Box::pin(async move {
            let group = self.current_group(&caller, Action::PurgeRecord, &request.feature_group).await?;
            let retention = Duration::from_secs(request.retention_seconds);
            if !retention.is_zero() && retention < RETENTION_MIN {
                return Err(Refusal::invalid(format!(
                    "a retention is at least an hour: seconds={}",
                    retention.as_secs()
                ))
                .into());
            }
            let details = json!({ "retention_seconds": request.retention_seconds });
            let audit = caller.authorize_change(Action::PurgeRecord, Resource::Group(&group), details)?;
            let set = async { Ok::<_, Error>(self.intact_table(&group).await?.set_retention(retention).await?) };
            audit.finish(set.await.map_err(Refusal::from))?;
            Ok(SetRetentionResponse {})
        })
    }
}

/// Checks a name that becomes part of a path.
pub(super) fn check_name(what: &str, name: &str) -> Result<(), Refusal> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if (1..=NAME_LEN_MAX).contains(&name.len()) && name.bytes().all(is_allowed) && !name.starts_with('.') {
        return Ok(());
    }
    Err(Refusal::invalid(format!(
        "{what} has 1 to {NAME_LEN_MAX} letters, digits, '-', '_' and '.', and no '.' at first: got {name:?}"
    )))
}
