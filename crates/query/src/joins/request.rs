//! Finds the feature groups and features that a request wants joined, and checks the permission to read them.

use std::sync::Arc;

use granary_auth::Action;
use granary_offline_store::AsOf;
use granary_proto::v1::{JoinedFeatureGroup, joined_feature_group};

use super::{JoinSpec, JoinedFeature, JoinedGroup};
use crate::GroupAccess;

/// Looks up the feature groups of a request. A join of all features leaves out those that are hidden.
///
/// # Errors
/// `NotFound` for a feature group, `Invalid` for an unknown feature, and for no groups or more than `joins_max`.
/// `Forbidden` for a group or a named feature that the caller may not read.
pub(crate) fn joined_groups(
    access: &GroupAccess,
    joins: &[JoinedFeatureGroup],
    only_written_by_cut_off: bool,
    joins_max: usize,
) -> Result<Vec<JoinedGroup>, granary_types::Error> {
    if joins.is_empty() || joins.len() > joins_max {
        let message = format!("a join takes 1 to {joins_max} feature groups, got {}", joins.len());
        return Err(granary_types::Error::invalid(message));
    }
    joins.iter().map(|join| joined_group(access, join, only_written_by_cut_off)).collect()
}

fn joined_group(
    access: &GroupAccess,
    join: &JoinedFeatureGroup,
    only_written_by_cut_off: bool,
) -> Result<JoinedGroup, granary_types::Error> {
    let name = &join.feature_group;
    let group = access.group(Action::ReadHistory, name)?;
    let hidden = access.caller().authorize_read(Action::ReadHistory, group)?;
    let identifier = group.record_identifier_feature().name.clone();
    let feature = |name: &String| -> Result<JoinedFeature, granary_types::Error> {
        let feature = group.schema.by_name(name).ok_or_else(|| group.unknown_feature(name))?;
        access.caller().authorize_features(group, &hidden, [feature.ordinal])?;
        Ok(JoinedFeature { feature: feature.name.clone(), output: feature.name.clone() })
    };
    let features: Vec<JoinedFeature> = if join.feature_names.is_empty() {
        let permitted = group.schema.features().iter().filter(|feature| !hidden.contains(feature.ordinal));
        let names = permitted.map(|feature| &feature.name);
        names.filter(|name| **name != identifier).map(feature).collect::<Result<_, _>>()?
    } else {
        join.feature_names.iter().map(feature).collect::<Result<_, _>>()?
    };
    let key_column = if join.spine_key_column.is_empty() { &identifier } else { &join.spine_key_column };
    let spec = JoinSpec {
        key_column: key_column.clone(),
        identifier,
        features,
        look_back_seconds: (join.look_back_seconds > 0).then_some(join.look_back_seconds),
        only_written_by_cut_off,
    };
    let as_of = join.as_of.map(|as_of| match as_of {
        joined_feature_group::AsOf::Version(version) => AsOf::Version(version),
        joined_feature_group::AsOf::TimestampUs(micros) => AsOf::TimeMicros(micros),
    });
    Ok(JoinedGroup { group: Arc::clone(group), as_of, spec })
}
