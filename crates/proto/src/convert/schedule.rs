//! Converts scheduled views, and the versions of views.

use granary_types::computed::ViewVersion;
use granary_types::schedule::{ScheduledView, ViewInput};
use granary_types::{Error, FeatureGroupId, FeatureOrdinal};

use crate::v1 as wire;

/// The message for a scheduled view.
pub fn schedule_to_wire(view: &ScheduledView) -> wire::ScheduledView {
    wire::ScheduledView {
        sql: view.sql.clone(),
        query: view.query.clone(),
        period_seconds: view.period_seconds,
        delay_seconds: view.delay_seconds,
        since_s: view.since,
        inputs: view.inputs.iter().map(input_to_wire).collect(),
        created_by: view.created_by.clone(),
    }
}

pub(super) fn schedule_from_wire(view: &wire::ScheduledView) -> Result<ScheduledView, Error> {
    if view.period_seconds == 0 {
        return Err(Error::invalid("a scheduled view needs a period"));
    }
    Ok(ScheduledView {
        sql: view.sql.clone(),
        query: view.query.clone(),
        period_seconds: view.period_seconds,
        delay_seconds: view.delay_seconds,
        since: view.since_s,
        inputs: view.inputs.iter().map(input_from_wire).collect::<Result<_, Error>>()?,
        created_by: view.created_by.clone(),
    })
}

pub(super) fn input_to_wire(input: &ViewInput) -> wire::ViewInput {
    wire::ViewInput {
        feature_group_id: input.group.0,
        feature_group: input.name.clone(),
        features: ordinals_to_wire(&input.features),
        is_direct: input.is_direct,
    }
}

pub(super) fn input_from_wire(input: &wire::ViewInput) -> Result<ViewInput, Error> {
    Ok(ViewInput {
        group: FeatureGroupId(input.feature_group_id),
        name: input.feature_group.clone(),
        features: ordinals_from_wire(&input.features)?,
        is_direct: input.is_direct,
    })
}

pub(super) fn ordinals_to_wire(ordinals: &[FeatureOrdinal]) -> Vec<u32> {
    ordinals.iter().map(|ordinal| ordinal.0.into()).collect()
}

pub(super) fn ordinals_from_wire(numbers: &[u32]) -> Result<Vec<FeatureOrdinal>, Error> {
    let ordinals: Result<_, _> = numbers.iter().map(|it| u16::try_from(*it).map(FeatureOrdinal)).collect();
    ordinals.map_err(|_| Error::invalid("the ordinal of a feature must fit in 16 bits"))
}

/// The message for the version of a view.
pub fn view_version_to_wire(ViewVersion { number, is_ready, is_current }: ViewVersion) -> wire::ViewVersion {
    wire::ViewVersion { number, is_ready, is_current }
}

/// A view that has no version yet is the first version.
pub(super) fn view_version_of(group: &wire::FeatureGroup) -> Option<ViewVersion> {
    let first = wire::ViewVersion { number: 1, is_ready: false, is_current: true };
    let wire::ViewVersion { number, is_ready, is_current } = group.view_version.unwrap_or(first);
    (group.view.is_some() || group.schedule.is_some()).then_some(ViewVersion { number, is_ready, is_current })
}
