//! Handles commits of Iceberg's clients, which are UpdateTable calls that name a metadata document written by the
//! client. The table's properties are taken from the document; nothing else of a feature group's table can be changed
//! through Iceberg.

use granary_auth::Action;
use granary_offline_store::{Error, is_proposed_metadata};
use granary_types::{ErrorKind, FeatureGroup};
use object_store::ObjectStoreExt;
use serde_json::{Map, Value, json};

use super::operations::check_version;
use super::{Glue, feature_groups, store_failed};
use crate::json::{AwsError, JsonResult};
use crate::object_paths::S3Uri;

/// The largest metadata document that is read, in bytes. With 2,500 columns and 500 snapshots it has about 2 MiB.
const DOCUMENT_BYTES_MAX: u64 = 32 << 20;

fn invalid_input(reason: impl Into<String>) -> AwsError {
    AwsError::new("InvalidInputException", reason)
}

impl Glue {
    /// Sets the properties from the metadata document that `input` names.
    pub(super) async fn update_group(
        &self,
        group: &FeatureGroup,
        version: Option<&str>,
        input: &Map<String, Value>,
    ) -> JsonResult {
        let parameter = |name: &str| input.get("Parameters").and_then(|all| all.get(name)).and_then(Value::as_str);
        let named = parameter("metadata_location").zip(parameter("previous_metadata_location"));
        let Some((proposed, previous)) = named.filter(|_| group.is_iceberg()) else {
            let message = "a feature group's table follows its feature group, and is not changed here";
            return Err(invalid_input(message));
        };
        check_version(version, feature_groups::version(group))?;
        let document = self.proposal(proposed).await?;
        let table = self.paths.warehouse().existing_table(group).await.map_err(|error| to_aws_error(&error))?;
        let mut table = table.ok_or_else(|| invalid_input("the table has no metadata yet"))?;
        table.adopt_iceberg_properties(previous, &document).await.map_err(|error| to_aws_error(&error))?;
        tracing::info!(group = group.name, proposed, "iceberg properties set");
        Ok(json!({}))
    }

    /// Reads the metadata document at an `s3://` URI.
    async fn proposal(&self, uri: &str) -> Result<Vec<u8>, AwsError> {
        let wrong = |reason: &dyn std::fmt::Display| invalid_input(format!("metadata_location {uri:?}: {reason}"));
        if !uri.rsplit('/').next().is_some_and(is_proposed_metadata) {
            return Err(wrong(&"not called <number>-<uuid>.metadata.json"));
        }
        let S3Uri { bucket, key } = S3Uri::parse(uri).map_err(|error| wrong(&error))?;
        self.objects().authorize(Action::S3GetObject, &bucket, &key)?;
        let path = self.paths.object(&bucket, &key).map_err(|error| wrong(&error))?;
        let found = match self.documents.store().get(&path).await {
            Err(object_store::Error::NotFound { .. }) => return Err(wrong(&"is not there")),
            found => found.map_err(|error| store_failed(&error))?,
        };
        if found.meta.size > DOCUMENT_BYTES_MAX {
            return Err(wrong(&format!("has {} bytes, more than {DOCUMENT_BYTES_MAX}", found.meta.size)));
        }
        Ok(found.bytes().await.map_err(|error| store_failed(&error))?.into())
    }
}

fn to_aws_error(error: &Error) -> AwsError {
    match error.kind() {
        ErrorKind::Invalid => invalid_input(error.to_string()),
        ErrorKind::Conflict => AwsError::new("ConcurrentModificationException", error.to_string()),
        _ => AwsError::internal("InternalServiceException", error),
    }
}
