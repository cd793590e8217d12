//! `Profile`: the statistics, drift and expectations of a feature group, and the baselines that training sets leave.

use std::sync::Arc;

use futures::future::BoxFuture;
use granary_auth::{Action, Caller, HiddenFeatures};
use granary_proto::internal::Baseline;
use granary_proto::v1::{FeatureGroupProfile, ProfileRequest, SavedTrainingSet};
use granary_statistics::{ProfileOptions, StatisticsStore};
use granary_types::{Error as Refusal, FeatureGroup, FeatureOrdinal};

use super::Inner;
use crate::Error;
use crate::sql::Cancellation;

impl Inner {
    pub(super) fn profile(
        self: Arc<Self>,
        caller: Caller,
        request: ProfileRequest,
    ) -> BoxFuture<'static, Result<FeatureGroupProfile, Error>> {
        Box::pin(async move {
            let group = self.current_group(&caller, Action::ReadHistory, &request.feature_group).await?;
            let hidden = caller.authorize_read(Action::ReadHistory, &group)?;
            let table = match group.offline {
                Some(_) => self.session(&Caller::trusted(), Cancellation::default())?.table(&group, None).await?.table,
                None => None,
            };
            let training_set = Some(request.training_set).filter(|name| !name.is_empty());
            let options = ProfileOptions { training_set, written_since_us: request.written_since_us };
            let mut profile = self.profiler.profile(&group, table, options).await?;
            hide_features(&mut profile, &group, &hidden);
            Ok(profile)
        })
    }

    /// Stores what a training set that was just saved took from each group.
    pub(super) async fn save_baselines(
        &self,
        set: &SavedTrainingSet,
        baselines: Vec<(Arc<FeatureGroup>, Baseline)>,
    ) -> Result<(), Error> {
        for (group, baseline) in baselines {
            let baseline = Baseline {
                training_set: set.name.clone(),
                created_at_us: set.created_at_ms.cast_signed() * 1_000,
                ..baseline
            };
            let stored = async { StatisticsStore::new(&self.warehouse, &group)?.put_baseline(baseline).await };
            stored.await.map_err(|error| {
                let error = Refusal::from(error);
                Refusal {
                    message: format!("the training set is saved without its statistics: {}", error.message),
                    ..error
                }
            })?;
        }
        Ok(())
    }
}

/// Removes from a profile the features that a caller may not read, and the expectations about them.
pub fn hide_features(profile: &mut FeatureGroupProfile, group: &FeatureGroup, hidden: &HiddenFeatures) {
    if hidden.is_empty() {
        return;
    }
    let is_visible = |ordinal: FeatureOrdinal| !hidden.contains(ordinal);
    profile.features.retain(|feature| group.schema.by_name(&feature.name).is_some_and(|it| is_visible(it.ordinal)));
    let visible =
        group.expectations.list.iter().filter(|expectation| expectation.rule.feature().is_none_or(is_visible));
    let visible: Vec<&str> = visible.map(|expectation| expectation.text.as_str()).collect();
    profile.expectations.retain(|result| visible.contains(&result.expectation.as_str()));
}
