//! Reports how far the views are, and records that a version of a view is ready.

use std::time::Duration;

use granary_auth::Action;
use granary_proto::convert::view_version_to_wire;
use granary_proto::internal::meta_command::Command;
use granary_proto::v1;
use granary_types::{Error, FeatureGroup};
use granary_views::{CONCEALED_REPAIR_ERROR, ViewClient};

use super::feature_services::done;
use crate::{Router, Session};

/// A shard that does not report the status of a view within this time counts as not ready.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

impl Router {
    /// Records that a version of a view has had its backfill or its first runs. For jobs: it checks no permission. Can be
    /// repeated.
    ///
    /// # Errors
    /// `NotFound`; `Unavailable` or `Unknown` if the meta group did not respond.
    pub async fn mark_view_ready(&self, view: &FeatureGroup) -> Result<(), Error> {
        if self.context.view().group_by_id(view.id).is_some_and(|known| known.is_ready()) {
            return Ok(());
        }
        self.wait_until_formed("definitions").await?;
        Box::pin(self.propose_change(Command::MarkViewReady(view.id.0), done, |_| None)).await
    }

    /// Asks the shards whether a view is ready, and how far it lags. Of a scheduled view, only the state and the
    /// versions are set.
    ///
    /// # Errors
    /// `NotFound`; `Invalid` for a feature group that is no view; `Overloaded`.
    pub async fn feature_view_status(&self, name: &str) -> Result<v1::FeatureViewStatus, Error> {
        let (_permit, group) =
            (self.context.admit(1)?, self.authorized_group(Action::DescribeFeatureGroup, name).await?);
        let catalog = self.context.view();
        let versions = catalog
            .versions_of(&group.name)
            .into_iter()
            .filter_map(|it| it.view_version)
            .map(view_version_to_wire)
            .collect();
        if group.schedule.is_some() {
            let state = if group.is_ready() { "ready" } else { "backfilling" }.to_owned();
            return Ok(v1::FeatureViewStatus { state, versions, ..Default::default() });
        }
        let view = group.as_view()?;
        let mut status =
            v1::FeatureViewStatus { versions, ..self.view_client(STATUS_TIMEOUT).status(group.id, view).await };
        if !status.repair_error.is_empty()
            && self.caller.may_read(Action::ReadHistory, &group)?.is_none_or(|hidden| !hidden.is_empty())
        {
            CONCEALED_REPAIR_ERROR.clone_into(&mut status.repair_error);
        }
        Ok(status)
    }

    /// Waits until linearizable reads of all views count the puts of a session, or without a session all puts that were
    /// acknowledged before. Returns `false` if the timeout or the router's deadline passes first.
    ///
    /// # Errors
    /// `Invalid` for the session of another cluster; `Overloaded`.
    pub async fn wait_for_views(&self, session: Option<&Session>, timeout: Option<Duration>) -> Result<bool, Error> {
        self.caller.check_valid()?;
        self.ready()?;
        let (_permit, longest) = (self.context.admit(1)?, self.context.settings.request_timeout);
        let client = self.view_client(timeout.map_or(longest, |timeout| timeout.min(longest)));
        let is_current = session.map_or(Ok(false), |session| session.is_current(&client.catalog))?;
        let session = session.filter(|_| is_current);
        let mut shards = client.shards();
        shards.retain(|shard| session.is_none_or(|session| session.index_of(*shard) > 0));
        let mut is_delivered = false;
        let delivery = async { is_delivered = client.wait_for_delivery(shards).await.is_ok() };
        // While a shard is down, these waits must not take the places of other requests.
        self.context.limit_slow_read(1, std::pin::pin!(delivery)).await;
        Ok(is_delivered)
    }

    fn view_client(&self, timeout: Duration) -> ViewClient<'_> {
        ViewClient {
            runtime: &self.context.runtime,
            replicas: &self.context.replicas,
            catalog: self.context.view(),
            timeout,
        }
    }
}
