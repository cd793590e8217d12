//! Looks for rows from the future in the tables from before an upgrade.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use granary_auth::Caller;
use granary_types::{ApiError, FeatureGroup};

use crate::{Context, Error};

impl Context {
    /// Decides about the horizons of the groups with an offline store, until this process stops.
    pub(crate) fn decide_horizons(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let lead = |group: Arc<FeatureGroup>| {
                let query = self.query.clone();
                let lead = async move {
                    query.wait_until_flushed(group.id).await?;
                    Ok::<_, Error>(query.history(&group).await?.longest_lead_us().await?)
                };
                lead.map(|result| result.map_err(ApiError::from)).boxed()
            };
            self.router.for_caller(Caller::trusted()).decide_horizons(Some(&lead)).await;
        })
    }
}
