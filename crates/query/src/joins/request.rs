//! Finds the feature groups and features that a request wants joined, and checks the permission to read them.

use std::sync::Arc;

use granary_auth::{Action, Caller};
use granary_catalog::CatalogView;
use granary_offline_store::AsOf;
use granary_proto::signature::{self, Selected};
use granary_proto::v1::{
    FeatureSelection, JoinedFeatureGroup, ServiceStatement, TrainingSetOptions, joined_feature_group,
};
use granary_types::ApiError;

use super::{CompositeKey, JoinSpec, JoinedFeature, JoinedGroup, Signature};
use crate::GroupAccess;
use crate::sql::Session;
use crate::tables::history_uses::Join;

/// The feature groups to join, from the request or from its feature service, and the version of that service.
pub(crate) fn joins_of(
    caller: &Caller,
    catalog: &CatalogView,
    options: &TrainingSetOptions,
) -> Result<(u32, Vec<JoinedFeatureGroup>), ApiError> {
    let (service, version) = (&options.feature_service, options.feature_service_version);
    match (service.is_empty(), options.joins.is_empty()) {
        (true, _) if version > 0 => Err(ApiError::invalid(format!("version {version} of which feature service?"))),
        (true, _) => Ok((0, options.joins.clone())),
        (false, false) => Err(ApiError::invalid("a training set names a feature service or joins, not both")),
        (false, true) => {
            if !caller.is_unrestricted() {
                catalog.service_without_suggestions(service)?;
            }
            let (version, selections) = catalog.selections(service, version)?;
            let join = |selection: FeatureSelection| JoinedFeatureGroup {
                feature_group: selection.feature_group,
                spine_key_column: selection.keys,
                feature_names: selection.feature_names,
                look_back_seconds: selection.look_back_seconds,
                role: selection.role,
                outputs: selection.outputs,
                ..JoinedFeatureGroup::default()
            };
            Ok((version, selections.into_iter().map(join).collect()))
        }
    }
}

/// The statement of the request's feature service, if it has one.
pub(crate) fn statement_of(catalog: &CatalogView, options: &TrainingSetOptions) -> Option<ServiceStatement> {
    catalog
        .service(&options.feature_service)
        .ok()?
        .version(options.feature_service_version)
        .ok()?
        .statement
        .as_deref()
        .cloned()
}

/// Looks up the feature groups of a request. A join of all features leaves out those that are hidden.
///
/// # Errors
/// `NotFound` for a feature group, `Invalid` for an unknown feature, and for no groups or more than `joins_max`.
/// `Forbidden` for a group or a named feature that the caller may not read. `Unavailable` for a scheduled view that is
/// not ready.
pub(crate) fn joined_groups(
    access: &GroupAccess,
    joins: &[JoinedFeatureGroup],
    only_written_by_cut_off: bool,
    joins_max: usize,
) -> Result<Vec<JoinedGroup>, ApiError> {
    if joins.is_empty() || joins.len() > joins_max {
        let message = format!("a join takes 1 to {joins_max} feature groups, got {}", joins.len());
        return Err(ApiError::invalid(message));
    }
    let groups = joins.iter().map(|join| joined_group(access, join, only_written_by_cut_off));
    let mut groups = groups.collect::<Result<Vec<_>, _>>()?;
    resolve_signature(&mut groups)?;
    Ok(groups)
}

/// Notes `groups` as used, once the session runs a plan. `options` has their joins, and the version of their service.
pub(crate) fn note_uses(session: &Session, options: &TrainingSetOptions, groups: &[JoinedGroup]) {
    let service =
        Some((options.feature_service.clone(), options.feature_service_version)).filter(|it| !it.0.is_empty());
    for (join, JoinedGroup { group, .. }) in options.joins.iter().zip(groups) {
        let named = join.feature_names.iter().filter_map(|name| Some(u32::from(group.schema.by_name(name)?.ordinal.0)));
        let features = (!join.feature_names.is_empty()).then(|| named.collect());
        session.tables().uses.lock().add_join(Join { group: group.id, service: service.clone(), features });
    }
}

fn resolve_signature(groups: &mut [JoinedGroup]) -> Result<(), ApiError> {
    let ordinals = |JoinedGroup { group, spec, .. }: &JoinedGroup| -> Vec<_> {
        spec.features.iter().filter_map(|it| Some(group.schema.by_name(&it.feature)?.ordinal)).collect()
    };
    let ordinals: Vec<_> = groups.iter().map(ordinals).collect();
    let selected = groups.iter().zip(&ordinals).map(|(JoinedGroup { group, spec, .. }, features)| Selected {
        group,
        features,
        role: &spec.signature.role,
        outputs: &spec.signature.requested,
    });
    for (outputs, group) in signature::resolve(&selected.collect::<Vec<_>>())?.into_iter().zip(groups) {
        group.spec.signature.outputs = outputs;
    }
    Ok(())
}

fn joined_group(
    access: &GroupAccess,
    join: &JoinedFeatureGroup,
    only_written_by_cut_off: bool,
) -> Result<JoinedGroup, ApiError> {
    let name = &join.feature_group;
    let group = access.group(Action::ReadHistory, name)?;
    let hidden = access.caller().authorize_read(Action::ReadHistory, group)?;
    access.caller().count_query_of(group.id)?;
    group.check_has_runs()?;
    let identifier = group.record_identifier_feature().name.clone();
    let feature = |name: &String| -> Result<JoinedFeature, ApiError> {
        let feature = group.schema.by_name(name).ok_or_else(|| group.unknown_feature(name))?;
        access.caller().authorize_features(group, &hidden, [feature.ordinal])?;
        Ok(JoinedFeature { feature: feature.name.clone(), output: feature.name.clone() })
    };
    let features: Vec<JoinedFeature> = if join.feature_names.is_empty() {
        let permitted = group.value_features().filter(|feature| !hidden.contains(feature.ordinal));
        permitted.map(|permitted| feature(&permitted.name)).collect::<Result<_, _>>()?
    } else {
        join.feature_names.iter().map(feature).collect::<Result<_, _>>()?
    };
    let requested = signature::outputs_for_each(group, &join.feature_names, features.len(), &join.outputs)?;
    let key_name = signature::key_name(group, &join.role, &join.spine_key_column);
    let columns = signature::split_key_name(group, &key_name)?;
    let composite_key = (!group.key_parts.is_empty()).then(|| CompositeKey::new(group, &columns));
    let spec = JoinSpec {
        key_column: composite_key.as_ref().map_or(key_name, CompositeKey::added_column),
        composite_key,
        identifier,
        features,
        look_back_seconds: (join.look_back_seconds > 0).then_some(join.look_back_seconds),
        only_written_by_cut_off,
        windows_include_late_events: false,
        ignores_ttl: join.ignore_ttl,
        removed: None,
        updates: None,
        patched: None,
        signature: Signature { role: join.role.clone(), requested, outputs: Vec::new() },
    };
    let as_of = join.as_of.map(|as_of| match as_of {
        joined_feature_group::AsOf::Version(version) => AsOf::Version(version),
        joined_feature_group::AsOf::TimestampUs(micros) => AsOf::TimeMicros(micros),
    });
    Ok(JoinedGroup { group: Arc::clone(group), as_of, spec })
}
