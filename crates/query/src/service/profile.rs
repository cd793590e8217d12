//! `Profile`: the statistics, drift and expectations of a feature group, and the samples that training sets leave.

use std::collections::HashMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use granary_auth::{Action, Caller, Resource};
use granary_proto::internal::{Timeline, TrainingSample};
use granary_proto::v1::{Distribution, FeatureGroupProfile, FeatureProfile, ProfileRequest, SavedTrainingSet};
use granary_sql::cancellation::Cancellation;
use granary_statistics::{ProfileOptions, StatisticsStore};
use granary_types::{ApiError, FeatureGroup, FeatureGroupId, FeatureOrdinal};

use super::training_sets::saved::no_such_set;
use super::{Inner, QueryService};
use crate::Error;

/// The number of values that a point of a timeline has for each feature.
const TIMELINE_VALUES: usize = 4;
/// Takes the place of the name of a service that the caller may not describe.
pub(crate) const ANOTHER_SERVICE: &str = "(another service)";
/// Takes the place of the name of a training set that the caller may not list.
pub const ANOTHER_SET: &str = "(another set)";

/// A profile that can be cached for all callers, because reading it takes a caller. Cheap to clone.
#[derive(Debug, Clone)]
pub struct StoredProfile {
    group: FeatureGroupId,
    profile: Arc<FeatureGroupProfile>,
}

impl StoredProfile {
    pub(super) fn new(group: FeatureGroupId, profile: FeatureGroupProfile) -> Self {
        Self { group, profile: Arc::new(profile) }
    }

    /// The profile with only what a list shows of its features.
    #[must_use]
    pub fn reduced(&self) -> Self {
        Self::new(self.group, reduced(&self.profile))
    }
}

impl QueryService {
    /// What the caller may read of a profile.
    ///
    /// # Errors
    /// `Forbidden` without `ReadHistory`; those of the object store.
    ///
    /// # Panics
    /// If the profile is that of another group.
    pub async fn visible_profile(
        &self,
        mut stored: StoredProfile,
        group: &Arc<FeatureGroup>,
    ) -> Result<Arc<FeatureGroupProfile>, ApiError> {
        assert_eq!(stored.group, group.id, "permissions are checked on the profile's own group");
        if !self.caller.is_unrestricted() {
            let profile = Arc::make_mut(&mut stored.profile);
            restrict_profile(profile, group, &self.caller)?;
            self.inner.conceal_sets(profile, &self.caller).await?;
        }
        Ok(stored.profile)
    }

    /// The numbers for the charts of a group over time. Those of hidden features are NaN.
    ///
    /// # Errors
    /// `Forbidden` without `ReadHistory`; those of the object store.
    pub async fn timeline(&self, group: &Arc<FeatureGroup>) -> Result<Timeline, ApiError> {
        let hidden = self.caller.authorize_read(Action::ReadHistory, group)?;
        let mut timeline = StatisticsStore::new(&self.inner.warehouse, group)?.timeline().await?;
        for point in timeline.days.iter_mut().chain(&mut timeline.hours) {
            for (values, ordinal) in point.values.chunks_mut(TIMELINE_VALUES).zip(0..=u16::MAX) {
                if hidden.contains(FeatureOrdinal(ordinal)) {
                    values.fill(f64::NAN);
                }
            }
        }
        Ok(timeline)
    }
}

impl Inner {
    pub(crate) fn profile(
        self: Arc<Self>,
        caller: Caller,
        request: ProfileRequest,
    ) -> BoxFuture<'static, Result<FeatureGroupProfile, Error>> {
        Box::pin(async move {
            let group = self.current_group(&caller, Action::ReadHistory, &request.feature_group).await?;
            caller.count_query_of(group.id)?;
            let training_set = Some(request.training_set).filter(|name| !name.is_empty());
            if let Some(name) = &training_set
                && !self.may_name_set(&caller, name).await?
            {
                return Err(no_such_set(name));
            }
            let options = ProfileOptions { training_set, written_since_us: request.written_since_us };
            let mut profile = self.profile_of(&group, options).await?;
            restrict_profile(&mut profile, &group, &caller)?;
            self.conceal_sets(&mut profile, &caller).await?;
            Ok(profile)
        })
    }

    /// Replaces the names of the training sets that the caller may not list.
    async fn conceal_sets(&self, profile: &mut FeatureGroupProfile, caller: &Caller) -> Result<(), Error> {
        let mut names: Vec<&mut String> = profile.lost_baselines.iter_mut().collect();
        for feature in &mut profile.features {
            names.push(&mut feature.training_set);
            names.extend(feature.drifts.iter_mut().map(|drift| &mut drift.training_set));
        }
        names.retain(|name| !name.is_empty());
        let mut is_known = HashMap::new();
        for name in names {
            if !is_known.contains_key(name.as_str()) {
                is_known.insert(name.clone(), self.may_name_set(caller, name).await?);
            }
            if !is_known[name.as_str()] {
                ANOTHER_SET.clone_into(name);
            }
        }
        Ok(())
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
    pub(super) async fn save_samples(
        &self,
        set: &SavedTrainingSet,
        samples: Vec<(Arc<FeatureGroup>, TrainingSample)>,
    ) -> Result<(), Error> {
        for (group, sample) in samples {
            let created_at_us = set.created_at_ms.cast_signed() * 1_000;
            let sample = TrainingSample { training_set: set.name.clone(), created_at_us, ..sample };
            let stored = async { StatisticsStore::new(&self.warehouse, &group)?.put_sample(sample).await };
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

/// Removes from a profile what a caller may not read: hidden features with their expectations, the names of services,
/// and without `GetRecord`
/// what was served, which may never have been in the history.
///
/// # Errors
/// `Forbidden` without `ReadHistory`.
fn restrict_profile(
    profile: &mut FeatureGroupProfile,
    group: &Arc<FeatureGroup>,
    caller: &Caller,
) -> Result<(), ApiError> {
    let hidden = caller.authorize_read(Action::ReadHistory, group)?;
    if caller.may_read(Action::GetRecord, group)?.is_none() {
        profile.served.clear();
        for feature in &mut profile.features {
            feature.served = None;
            feature.drifts.retain(|drift| !drift.is_served);
        }
    }
    let of_drifts = profile.features.iter_mut().flat_map(|it| &mut it.drifts).map(|it| &mut it.feature_service);
    let mut is_known = HashMap::new();
    for service in of_drifts.chain(profile.served.iter_mut().map(|it| &mut it.feature_service)) {
        let Some((name, _)) = service.split_once('@') else { continue };
        let may_describe = || caller.may(Action::DescribeFeatureService, Resource::Service(name)).unwrap_or(false);
        if !*is_known.entry(name.to_owned()).or_insert_with(may_describe) {
            ANOTHER_SERVICE.clone_into(service);
        }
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

/// Leaves out the distributions, except for the share of nulls in what is written.
fn reduced(profile: &FeatureGroupProfile) -> FeatureGroupProfile {
    let features = profile.features.iter().map(|feature| FeatureProfile {
        name: feature.name.clone(),
        written: feature.written.as_ref().map(|it| Distribution {
            null_share: it.null_share,
            is_sample: it.is_sample,
            ..Default::default()
        }),
        training_set: feature.training_set.clone(),
        drifts: feature.drifts.clone(),
        ..Default::default()
    });
    let (feature_group, expectations) = (profile.feature_group.clone(), profile.expectations.clone());
    FeatureGroupProfile {
        feature_group,
        features: features.collect(),
        expectations,
        unreachable_nodes: Vec::new(),
        lost_baselines: profile.lost_baselines.clone(),
        records: profile.records.clone(),
        served: profile.served.clone(),
        ..*profile
    }
}
