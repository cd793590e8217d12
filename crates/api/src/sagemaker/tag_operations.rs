//! AddTags, ListTags and DeleteTags: the tags of feature groups, which are named by ARN.

use std::collections::HashMap;

use bytes::Bytes;
use granary_auth::Action;
use granary_proto::v1;
use granary_types::feature_group::TAG_COUNT_MAX;
use serde::{Deserialize, Serialize};

use super::constraints::{TAG_TEXT, Violations};
use super::error::{AwsError, ErrorModel};
use super::tags::{self, Tag};
use super::{Call, SageMakerApi, to_body};

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AddRequest {
    resource_arn: Option<String>,
    tags: Option<Vec<Tag>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListRequest {
    resource_arn: Option<String>,
    next_token: Option<String>,
    max_results: Option<i64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DeleteRequest {
    resource_arn: Option<String>,
    tag_keys: Option<Vec<String>>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct TagsResponse {
    tags: Vec<Tag>,
}

impl SageMakerApi<'_> {
    pub(super) async fn add_tags(&self, call: &Call) -> Result<Bytes, AwsError> {
        let request: AddRequest = call.parse_body()?;
        let mut violations = Violations::default();
        tags::check_arn(&request.resource_arn, &mut violations);
        let given = violations.required("tags", &request.tags).cloned().unwrap_or_default();
        tags::check(&given, &mut violations);
        violations.finish(ErrorModel::ControlPlane)?;
        tags::check_keys(&given).map_err(|message| AwsError::invalid(ErrorModel::ControlPlane, message))?;
        let feature_group = tags::group_of_arn(&request.resource_arn.unwrap_or_default())?;
        let set: HashMap<String, String> =
            given.into_iter().map(|tag| (tag.key.unwrap_or_default(), tag.value.unwrap_or_default())).collect();
        let group = if set.is_empty() {
            self.router.authorized_group(Action::AddTags, &feature_group).await.map_err(tags::tag_error)?
        } else {
            let request = v1::UpdateTagsRequest { feature_group, set, remove: Vec::new() };
            self.router.update_tags(request).await.map_err(tags::tag_error)?
        };
        to_body(&TagsResponse { tags: tags::to_list(&group.tags) })
    }

    pub(super) async fn list_tags(&self, call: &Call) -> Result<Bytes, AwsError> {
        let request: ListRequest = call.parse_body()?;
        let mut violations = Violations::default();
        tags::check_arn(&request.resource_arn, &mut violations);
        if let Some(count) = request.max_results {
            violations.range("maxResults", count, 50, i64::from(i32::MAX));
        }
        violations.finish(ErrorModel::ControlPlane)?;
        if request.next_token.is_some_and(|token| !token.is_empty()) {
            // All tags that a group may have fit on the smallest page, so no token is ever returned.
            return Err(AwsError::invalid(ErrorModel::ControlPlane, "NextToken is not one that was returned"));
        }
        let name = tags::group_of_arn(&request.resource_arn.unwrap_or_default())?;
        let group = self.router.authorized_group(Action::ListTags, &name).await.map_err(tags::tag_error)?;
        to_body(&TagsResponse { tags: tags::to_list(&group.tags) })
    }

    pub(super) async fn delete_tags(&self, call: &Call) -> Result<Bytes, AwsError> {
        let request: DeleteRequest = call.parse_body()?;
        let mut violations = Violations::default();
        tags::check_arn(&request.resource_arn, &mut violations);
        let keys = violations.required("tagKeys", &request.tag_keys).cloned();
        if let Some(keys) = &keys {
            violations.count("tagKeys", keys.len(), 1, TAG_COUNT_MAX);
            for (index, key) in keys.iter().enumerate() {
                let field = format!("tagKeys.{}.member", index + 1);
                violations.length(&field, key, 1, 128);
                violations.pattern(&field, key, TAG_TEXT);
            }
        }
        violations.finish(ErrorModel::ControlPlane)?;
        let feature_group = tags::group_of_arn(&request.resource_arn.unwrap_or_default())?;
        let remove = keys.unwrap_or_default();
        let request = v1::UpdateTagsRequest { feature_group, set: HashMap::new(), remove };
        self.router.update_tags(request).await.map_err(tags::tag_error)?;
        Ok(Bytes::from_static(b"{}"))
    }
}
