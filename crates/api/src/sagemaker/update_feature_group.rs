//! UpdateFeatureGroup: adds features, or changes the online store or the throughput; one of them per call.
//!
//! The catalog decides which updates are allowed. This file checks the rules that only SageMaker has.

use bytes::Bytes;
use granary_auth::Action;
use granary_proto::convert::ttl_to_wire;
use granary_proto::v1;
use granary_proto::v1::update_feature_group_request::Change;
use granary_types::feature_group::ADDITION_COUNT_MAX;
use granary_types::{CollectionType, FeatureGroup};
use serde::{Deserialize, Deserializer, Serialize};

use super::constraints::Violations;
use super::error::{AwsError, ErrorModel};
use super::shapes::{FeatureDefinition, STORAGE_TYPES, ThroughputConfig, TtlDuration};
use super::{Call, SageMakerApi, arn, definitions, names, to_body};

const TTL: &str = "onlineStoreConfig.ttlDuration";

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Request {
    feature_group_name: Option<String>,
    feature_additions: Option<Vec<FeatureDefinition>>,
    online_store_config: Option<OnlineStoreConfigUpdate>,
    throughput_config: Option<ThroughputConfig>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct OnlineStoreConfigUpdate {
    /// `Some(None)` for a null, which removes the default; `None` for a missing member.
    #[serde(default, deserialize_with = "some_if_present")]
    ttl_duration: Option<Option<TtlDuration>>,
    storage_type: Option<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Response {
    feature_group_arn: String,
}

/// Distinguishes a null from a missing member.
fn some_if_present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}

impl SageMakerApi<'_> {
    pub(super) async fn update_feature_group(&self, call: &Call) -> Result<Bytes, AwsError> {
        let request: Request = call.parse_body()?;
        let to_aws_error = |error| AwsError::from_error(ErrorModel::ControlPlane, error);
        let name = request.check()?;
        if let Some(additions) = &request.feature_additions {
            let group = self.router.authorized_group(Action::UpdateFeatureGroup, &name).await.map_err(to_aws_error)?;
            check_additions(&group, additions)
                .map_err(|message| AwsError::invalid(ErrorModel::ControlPlane, message))?;
        }
        let change = request.into_change().map_err(|message| AwsError::invalid(ErrorModel::ControlPlane, message))?;
        let wire = v1::UpdateFeatureGroupRequest { name, change: Some(change) };
        let group = self.router.update_feature_group(wire).await.map_err(to_aws_error)?;
        to_body(&Response { feature_group_arn: arn::arn_of(self.settings, &group.name) })
    }
}

/// Checks the rules for collections against the group as it is. This cannot become outdated, since the storage type
/// InMemory never changes.
fn check_additions(group: &FeatureGroup, additions: &[FeatureDefinition]) -> Result<(), String> {
    let storage = group.online.as_ref().and_then(|online| online.storage_type.as_deref()).unwrap_or("Standard");
    let mut collections = group.schema.features().iter().map(|feature| feature.collection);
    let has_vector = collections.any(|kind| matches!(kind, Some(CollectionType::Vector { .. })));
    definitions::check_collections(additions, storage, has_vector)
}

impl TtlDuration {
    /// Whether both members are missing, which is how SDKs remove the TTL.
    fn is_empty(&self) -> bool {
        self.unit.is_none() && self.value.is_none()
    }
}

impl Request {
    /// Checks the constraints of the service model, and returns the group's name.
    fn check(&self) -> Result<String, AwsError> {
        let name = names::required_name(&self.feature_group_name)?;
        let mut violations = Violations::default();
        if let Some(additions) = &self.feature_additions {
            definitions::check("featureAdditions", additions, ADDITION_COUNT_MAX, &mut violations);
        }
        if let Some(online) = &self.online_store_config {
            if let Some(Some(ttl)) = online.ttl_duration.as_ref().filter(|ttl| !removes(ttl)) {
                ttl.check(TTL, &mut violations);
            }
            if let Some(storage) = &online.storage_type {
                violations.one_of("onlineStoreConfig.storageType", storage, &STORAGE_TYPES);
            }
        }
        if let Some(throughput) = &self.throughput_config {
            throughput.check("throughputConfig", &mut violations);
        }
        violations.finish(ErrorModel::ControlPlane)?;
        Ok(name)
    }

    /// The router's change. All constraints must hold.
    fn into_change(self) -> Result<Change, String> {
        match (self.feature_additions, self.online_store_config, self.throughput_config) {
            (Some(additions), None, None) => {
                let features = additions.into_iter().map(definitions::to_wire).collect();
                Ok(Change::Additions(v1::FeatureAdditions { features }))
            }
            (None, Some(online), None) => Ok(Change::Online(online.into_wire())),
            (None, None, Some(throughput)) => Ok(Change::Throughput(throughput.into_wire())),
            (None, None, None) => {
                Err("an update needs one of FeatureAdditions, OnlineStoreConfig and ThroughputConfig".into())
            }
            _ => {
                Err("an update takes one of FeatureAdditions, OnlineStoreConfig and ThroughputConfig at a time".into())
            }
        }
    }
}

fn removes(ttl: &Option<TtlDuration>) -> bool {
    ttl.as_ref().is_none_or(TtlDuration::is_empty)
}

impl OnlineStoreConfigUpdate {
    fn into_wire(self) -> v1::OnlineChange {
        let ttl = self.ttl_duration.map(|ttl| {
            let ttl = ttl.and_then(|ttl| ttl.check(TTL, &mut Violations::default()));
            v1::TtlChange { ttl: ttl.map(ttl_to_wire) }
        });
        v1::OnlineChange { ttl, storage_type: self.storage_type.unwrap_or_default() }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn change(body: Value) -> Result<Change, String> {
        let mut body = body;
        body["FeatureGroupName"] = "orders".into();
        let request: Request = serde_json::from_value(body).expect("the shape");
        request.check().map_err(|error| error.message)?;
        request.into_change()
    }

    #[test]
    fn a_ttl_is_set_kept_or_removed() {
        let ttl = |body: Value| match change(json!({ "OnlineStoreConfig": body })) {
            Ok(Change::Online(online)) => Ok(online.ttl.map(|change| change.ttl.map(|ttl| ttl.value))),
            Ok(other) => panic!("another change: {other:?}"),
            Err(message) => Err(message),
        };
        assert_eq!(ttl(json!({"TtlDuration": {"Unit": "Days", "Value": 3}})), Ok(Some(Some(3))));
        for removal in [json!({}), json!(null), json!({"Unit": null, "Value": null})] {
            assert_eq!(ttl(json!({ "TtlDuration": removal })), Ok(Some(None)));
        }
        assert_eq!(ttl(json!({"StorageType": "Standard_V2"})), Ok(None));
        for half in [json!({"Unit": "Days"}), json!({"Value": 3}), json!({"Unit": "Days", "Value": 0})] {
            assert!(ttl(json!({ "TtlDuration": half })).is_err());
        }
    }

    #[test]
    fn an_update_has_exactly_one_kind_of_change() {
        let additions = json!([{"FeatureName": "a", "FeatureType": "String"}]);
        assert!(matches!(change(json!({ "FeatureAdditions": additions })), Ok(Change::Additions(_))));
        assert!(matches!(
            change(json!({"ThroughputConfig": {"ThroughputMode": "OnDemand"}})),
            Ok(Change::Throughput(_))
        ));
        assert!(change(json!({})).is_err());
        assert!(change(json!({"FeatureAdditions": additions, "ThroughputConfig": {}})).is_err());
    }
}
