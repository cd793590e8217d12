//! `Profile`: the statistics, drift and expectations of a feature group, and the baselines that training sets leave.

use std::sync::Arc;

use futures::future::BoxFuture;
use granary_auth::{Action, Caller};
use granary_proto::internal::{BaselineSample, JoinSample};
use granary_proto::v1::{FeatureGroupProfile, ProfileRequest, SavedTrainingSet};
use granary_statistics::{ProfileOptions, StatisticsStore};
use granary_types::{ApiError, FeatureGroup, FeatureOrdinal};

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
            let training_set = Some(request.training_set).filter(|name| !name.is_empty());
            let options = ProfileOptions { training_set, written_since_us: request.written_since_us };
            let mut profile = self.profile_of(&group, options).await?;
            restrict_profile(&mut profile, &group, &caller)?;
            Ok(profile)
        })
    }

    /// Brings the statistics of a group up to date, and returns its whole profile. With the default options it is
    /// stored.
    pub(super) async fn profile_of(
        &self,
        group: &Arc<FeatureGroup>,
        options: ProfileOptions,
    ) -> Result<FeatureGroupProfile, Error> {
        let table = match group.offline {
            Some(_) => self.session(&Caller::trusted(), Cancellation::default())?.table(group, None).await?.table,
            None => None,
        };
        Ok(self.profiler.profile(group, table, options).await?)
    }

    /// Stores what a training set that was just saved took from each group.
    pub(super) async fn save_baselines(
        &self,
        set: &SavedTrainingSet,
        samples: Vec<(Arc<FeatureGroup>, Vec<JoinSample>)>,
    ) -> Result<(), Error> {
        for (group, joins) in samples {
            let created_at_us = set.created_at_ms.cast_signed() * 1_000;
            let sample = BaselineSample { training_set: set.name.clone(), created_at_us, joins };
            let stored = async { StatisticsStore::new(&self.warehouse, &group)?.put_baseline(sample).await };
            stored.await.map_err(|error| {
                let error = ApiError::from(error);
                ApiError {
                    message: format!("the training set is saved without its statistics: {}", error.message),
                    ..error
                }
            })?;
        }
        Ok(())
    }
}

/// Removes from a profile what a caller may not read: hidden features with their expectations, and without `GetRecord`
/// what was served, which may never have been in the history.
///
/// # Errors
/// `Forbidden` without `ReadHistory`.
pub fn restrict_profile(
    profile: &mut FeatureGroupProfile,
    group: &Arc<FeatureGroup>,
    caller: &Caller,
) -> Result<(), ApiError> {
    let hidden = caller.authorize_read(Action::ReadHistory, group)?;
    if caller.may_read(Action::GetRecord, group)?.is_none() {
        profile.features.iter_mut().for_each(|feature| (feature.served, feature.served_drift) = (None, None));
    }
    if hidden.is_empty() {
        return Ok(());
    }
    let is_visible = |ordinal: FeatureOrdinal| !hidden.contains(ordinal);
    profile.features.retain(|feature| group.schema.by_name(&feature.name).is_some_and(|it| is_visible(it.ordinal)));
    let visible =
        group.expectations.list.iter().filter(|expectation| expectation.rule.feature().is_none_or(is_visible));
    let visible: Vec<&str> = visible.map(|expectation| expectation.text.as_str()).collect();
    profile.expectations.retain(|result| visible.contains(&result.expectation.as_str()));
    Ok(())
}
