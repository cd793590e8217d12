//! DeleteFeatureGroup: accepts a name but no ARN, and returns nothing. The data of the offline store is kept.

use bytes::Bytes;
use serde::Deserialize;

use super::constraints::Violations;
use super::error::{AwsError, ErrorModel};
use super::{Call, SageMakerApi};

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Request {
    feature_group_name: Option<String>,
}

impl SageMakerApi<'_> {
    pub(super) async fn delete_feature_group(&self, call: &Call) -> Result<Bytes, AwsError> {
        let request: Request = call.parse_body()?;
        let mut violations = Violations::default();
        if let Some(name) = violations.required("featureGroupName", &request.feature_group_name) {
            violations.name("featureGroupName", name);
        }
        violations.finish(ErrorModel::ControlPlane)?;
        let name = request.feature_group_name.unwrap_or_default();
        self.router
            .delete_feature_group(&name)
            .await
            .map_err(|error| AwsError::from_error(ErrorModel::ControlPlane, error))?;
        Ok(Bytes::new())
    }
}
