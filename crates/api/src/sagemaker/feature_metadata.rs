//! DescribeFeatureMetadata and UpdateFeatureMetadata: the description and parameters of one feature.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use granary_auth::Action;
use granary_proto::v1;
use granary_types::feature_group::{PARAMETER_COUNT_MAX, PARAMETER_LEN_MAX};
use granary_types::{Error, ErrorKind, Feature, FeatureGroup, Subject};
use serde::{Deserialize, Serialize};

use super::constraints::{PARAMETER_TEXT, Violations};
use super::error::{AwsError, ErrorModel};
use super::shapes::epoch_seconds;
use super::{Call, SageMakerApi, arn, definitions, names, to_body};
use crate::Settings;

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DescribeRequest {
    feature_group_name: Option<String>,
    feature_name: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct UpdateRequest {
    feature_group_name: Option<String>,
    feature_name: Option<String>,
    description: Option<String>,
    parameter_additions: Option<Vec<Parameter>>,
    parameter_removals: Option<Vec<String>>,
}

/// `FeatureParameter`.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Parameter {
    key: Option<String>,
    value: Option<String>,
}

/// The description of a feature, here and in search results.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct FeatureDescription<'a> {
    feature_group_arn: String,
    feature_group_name: &'a str,
    feature_name: &'a str,
    feature_type: &'static str,
    creation_time: f64,
    last_modified_time: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    description: Option<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    parameters: Vec<Parameter>,
}

pub(super) fn describe<'a>(
    settings: &Settings,
    group: &'a FeatureGroup,
    feature: &'a Feature,
) -> FeatureDescription<'a> {
    let parameter = |(key, value): (&String, &String)| Parameter { key: Some(key.clone()), value: Some(value.clone()) };
    FeatureDescription {
        feature_group_arn: arn::arn_of(settings, &group.name),
        feature_group_name: &group.name,
        feature_name: &feature.name,
        feature_type: definitions::type_name(feature),
        creation_time: epoch_seconds(feature.created_at_ms),
        last_modified_time: epoch_seconds(feature.updated_at_ms),
        description: feature.description.as_deref(),
        parameters: feature.parameters.iter().map(parameter).collect(),
    }
}

impl SageMakerApi<'_> {
    pub(super) async fn describe_feature_metadata(&self, call: &Call) -> Result<Bytes, AwsError> {
        let request: DescribeRequest = call.parse_body()?;
        let group = names::required_name(&request.feature_group_name)?;
        let mut violations = Violations::default();
        let feature = check_feature(&request.feature_name, &mut violations);
        violations.finish(ErrorModel::ControlPlane)?;
        let group = self
            .router
            .authorized_group(Action::DescribeFeatureMetadata, &group)
            .await
            .map_err(|error| AwsError::from_error(ErrorModel::ControlPlane, error))?;
        let found = group.schema.by_name(&feature).ok_or_else(|| {
            let subject = Subject::Feature { group: group.name.clone(), name: feature.clone() };
            AwsError::from_error(
                ErrorModel::ControlPlane,
                Error::new(ErrorKind::NotFound, "unknown feature").about(subject),
            )
        })?;
        to_body(&describe(self.settings, &group, found))
    }

    pub(super) async fn update_feature_metadata(&self, call: &Call) -> Result<Bytes, AwsError> {
        let request: UpdateRequest = call.parse_body()?;
        let wire = request.into_wire()?;
        self.router
            .update_feature_metadata(wire)
            .await
            .map_err(|error| AwsError::from_error(ErrorModel::ControlPlane, error))?;
        Ok(Bytes::new())
    }
}

fn check_feature(name: &Option<String>, violations: &mut Violations) -> String {
    let name = violations.required("featureName", name);
    if let Some(name) = name {
        violations.name("featureName", name);
    }
    name.cloned().unwrap_or_default()
}

impl UpdateRequest {
    /// Checks all constraints and returns the router's request.
    fn into_wire(self) -> Result<v1::UpdateFeatureMetadataRequest, AwsError> {
        let feature_group = names::required_name(&self.feature_group_name)?;
        let mut violations = Violations::default();
        let feature = check_feature(&self.feature_name, &mut violations);
        if let Some(text) = &self.description {
            violations.length("description", text, 0, PARAMETER_LEN_MAX);
        }
        let additions = self.parameter_additions.unwrap_or_default();
        let removals = self.parameter_removals.unwrap_or_default();
        check_additions(&additions, &mut violations);
        violations.count("parameterRemovals", removals.len(), 0, PARAMETER_COUNT_MAX);
        for (index, key) in removals.iter().enumerate() {
            check_text(&format!("parameterRemovals.{}.member", index + 1), key, &mut violations);
        }
        violations.finish(ErrorModel::ControlPlane)?;
        let mut set_parameters = HashMap::new();
        for Parameter { key, value } in additions {
            let (key, value) = (key.unwrap_or_default(), value.unwrap_or_default());
            if set_parameters.contains_key(&key) {
                return Err(AwsError::invalid(ErrorModel::ControlPlane, format!("parameter {key:?} is given twice")));
            }
            set_parameters.insert(key, value);
        }
        let distinct: HashSet<&String> = removals.iter().collect();
        if distinct.len() < removals.len() {
            return Err(AwsError::invalid(ErrorModel::ControlPlane, "a parameter to remove is given twice"));
        }
        Ok(v1::UpdateFeatureMetadataRequest {
            feature_group,
            feature,
            description: self.description,
            set_parameters,
            remove_parameters: removals,
        })
    }
}

fn check_additions(additions: &[Parameter], violations: &mut Violations) {
    violations.count("parameterAdditions", additions.len(), 0, PARAMETER_COUNT_MAX);
    for (index, Parameter { key, value }) in additions.iter().enumerate() {
        for (member, text) in [("key", key), ("value", value)] {
            let field = format!("parameterAdditions.{}.member.{member}", index + 1);
            if let Some(text) = violations.required(&field, text) {
                check_text(&field, text, violations);
            }
        }
    }
}

/// Checks a parameter's key or value.
fn check_text(field: &str, text: &str, violations: &mut Violations) {
    violations.length(field, text, 1, PARAMETER_LEN_MAX);
    violations.pattern(field, text, PARAMETER_TEXT);
}
