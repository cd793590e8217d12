//! Converts the layouts of serving logs.

use granary_types::serving_log::{LoggedSelection, ServingLog};
use granary_types::{Error, FeatureGroupId};

use super::schedule::{input_from_wire, input_to_wire, ordinals_from_wire, ordinals_to_wire};
use crate::v1 as wire;

/// The message for the layout of a serving log.
pub fn serving_log_to_wire(log: &ServingLog) -> wire::ServingLog {
    let selection = |selection: &LoggedSelection| wire::LoggedSelection {
        feature_group_id: selection.group.0,
        keys: ordinals_to_wire(&selection.keys),
        record: selection.record.0.into(),
        group_features: selection.features.iter().map(|(of_group, _)| of_group.0.into()).collect(),
        log_features: selection.features.iter().map(|(_, of_log)| of_log.0.into()).collect(),
    };
    wire::ServingLog {
        feature_service: log.service.clone(),
        version: log.version,
        version_created_at_ms: log.version_created_at_ms,
        selections: log.selections.iter().map(selection).collect(),
        request_inputs: ordinals_to_wire(&log.request_inputs),
        computed_features: ordinals_to_wire(&log.computed_features),
        inputs: log.inputs.iter().map(input_to_wire).collect(),
    }
}

/// The layout of a serving log from its message.
///
/// # Errors
/// `Invalid` for an ordinal that is out of range.
pub fn serving_log_from_wire(log: &wire::ServingLog) -> Result<ServingLog, Error> {
    let selection = |selection: &wire::LoggedSelection| {
        let of_group = ordinals_from_wire(&selection.group_features)?;
        Ok(LoggedSelection {
            group: FeatureGroupId(selection.feature_group_id),
            keys: ordinals_from_wire(&selection.keys)?,
            record: ordinals_from_wire(&[selection.record])?[0],
            features: of_group.into_iter().zip(ordinals_from_wire(&selection.log_features)?).collect(),
        })
    };
    Ok(ServingLog {
        service: log.feature_service.clone(),
        version: log.version,
        version_created_at_ms: log.version_created_at_ms,
        selections: log.selections.iter().map(selection).collect::<Result<_, Error>>()?,
        request_inputs: ordinals_from_wire(&log.request_inputs)?,
        computed_features: ordinals_from_wire(&log.computed_features)?,
        inputs: log.inputs.iter().map(input_from_wire).collect::<Result<_, Error>>()?,
    })
}
