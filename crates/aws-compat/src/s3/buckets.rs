//! S3 buckets, which are directories of the warehouse. A bucket exists when it was created or contains an object. The
//! history of a feature group creates its bucket, and so does every write, because code from AWS expects its buckets to
//! exist.

use axum::body::Body;
use chrono::{DateTime, SecondsFormat};
use futures::StreamExt;
use http::header::HeaderValue;
use http::{Response, StatusCode};
use object_store::path::Path;
use serde::{Deserialize, Serialize};

use super::restrictions::check_bucket_policy;
use super::{NAMESPACE, Request, S3, S3Error, S3Result};
use crate::object_paths::{PathError, S3Uri, is_bucket_name};
use crate::xml::Xml;

/// A bucket that was created explicitly.
#[derive(Debug, Serialize, Deserialize)]
struct CreatedBucket {
    created_ms: u64,
}

impl S3 {
    fn created_path(&self, bucket: &str) -> Path {
        self.documents.path(&["s3", "buckets", bucket])
    }

    pub(super) async fn check_bucket(&self, bucket: &str) -> Result<(), S3Error> {
        let directory = self.paths.bucket(bucket)?;
        if self.documents.get::<CreatedBucket>(&self.created_path(bucket)).await?.is_some() {
            return Ok(());
        }
        let exists = self.has_objects(&directory).await? || self.is_of_feature_group(bucket);
        if exists { Ok(()) } else { Err(S3Error::no_such_bucket()) }
    }

    async fn has_objects(&self, directory: &Path) -> Result<bool, S3Error> {
        Ok(self.documents.store().list(Some(directory)).next().await.transpose()?.is_some())
    }

    /// Whether a feature group's history is or will be in this bucket. On AWS the bucket must exist before the group.
    fn is_of_feature_group(&self, bucket: &str) -> bool {
        let catalog = self.query.catalog();
        let mut uris =
            catalog.groups_with_versions().filter_map(|group| S3Uri::parse(&group.offline.as_ref()?.resolved_uri).ok());
        uris.any(|uri| uri.bucket == bucket)
    }

    pub(super) async fn list_buckets(&self) -> S3Result {
        let mut names: std::collections::BTreeMap<String, u64> = std::collections::BTreeMap::new();
        let root = self.paths.warehouse().root().path();
        if let Ok(root) = Path::from_url_path(root) {
            for name in self.documents.directories(&root).await? {
                // A local disk keeps empty directories.
                if is_bucket_name(&name) && self.has_objects(&self.paths.bucket(&name)?).await? {
                    names.insert(name, 0);
                }
            }
        }
        for meta in self.documents.list(&self.documents.path(&["s3", "buckets"])).await? {
            let created = self.documents.get::<CreatedBucket>(&meta.location).await?;
            if let (Some(name), Some(created)) = (meta.location.filename(), created) {
                names.insert(name.to_owned(), created.created_ms);
            }
        }
        let owner = &self.settings.account_id;
        let xml = Xml::new().root("ListAllMyBucketsResult", NAMESPACE, |xml| {
            xml.element("Owner", |xml| xml.text("ID", owner));
            xml.element("Buckets", |xml| {
                for (name, created_ms) in &names {
                    xml.element("Bucket", |xml| {
                        xml.text("Name", name);
                        xml.text("CreationDate", time(*created_ms));
                    });
                }
            });
        });
        Ok(xml.respond(StatusCode::OK))
    }

    pub(super) async fn head_bucket(&self, bucket: &str) -> S3Result {
        self.check_bucket(bucket).await?;
        let mut response = Response::new(Body::empty());
        if let Ok(region) = HeaderValue::from_str(&self.settings.region) {
            response.headers_mut().insert("x-amz-bucket-region", region);
        }
        Ok(response)
    }

    /// Creating one's own bucket again succeeds, as in the region that SDKs use by default.
    pub(super) async fn create_bucket(&self, bucket: &str) -> S3Result {
        self.paths.bucket(bucket)?;
        if bucket.bytes().any(|byte| byte.is_ascii_uppercase()) {
            // As on S3, so that no two names differ only in case.
            return Err(PathError::InvalidBucket.into());
        }
        self.documents
            .create(&self.created_path(bucket), &CreatedBucket { created_ms: self.runtime.now_millis() })
            .await?;
        let mut response = Response::new(Body::empty());
        if let Ok(location) = HeaderValue::from_str(&format!("/{bucket}")) {
            response.headers_mut().insert(http::header::LOCATION, location);
        }
        Ok(response)
    }

    pub(super) async fn delete_bucket(&self, bucket: &str) -> S3Result {
        self.check_bucket(bucket).await?;
        let directory = self.paths.bucket(bucket)?;
        if self.has_objects(&directory).await? {
            return Err(S3Error::new(409, "BucketNotEmpty", "The bucket you tried to delete is not empty"));
        }
        self.documents.delete(&self.created_path(bucket)).await?;
        Ok(no_content())
    }

    pub(super) async fn put_bucket_policy(&self, request: &Request) -> S3Result {
        self.check_bucket(&request.bucket).await?;
        check_bucket_policy(&request.call.body)?;
        Ok(no_content())
    }

    /// No bucket has a policy.
    pub(super) async fn delete_bucket_policy(&self, bucket: &str) -> S3Result {
        self.check_bucket(bucket).await?;
        Ok(no_content())
    }

    pub(super) async fn bucket_location(&self, bucket: &str) -> S3Result {
        self.check_bucket(bucket).await?;
        let region = self.settings.region.clone();
        let mut xml = Xml::new();
        // The first region has an empty name here, as on AWS.
        xml.text_with_namespace("LocationConstraint", NAMESPACE, if region == "us-east-1" { "" } else { &region });
        Ok(xml.respond(StatusCode::OK))
    }

    pub(super) async fn bucket_versioning(&self, bucket: &str) -> S3Result {
        self.check_bucket(bucket).await?;
        Ok(Xml::new().root("VersioningConfiguration", NAMESPACE, |_| {}).respond(StatusCode::OK))
    }
}

pub(super) fn no_content() -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

/// A time in the format of S3's documents.
pub(super) fn time(millis: u64) -> String {
    let time = i64::try_from(millis).ok().and_then(DateTime::from_timestamp_millis).unwrap_or_default();
    time.to_rfc3339_opts(SecondsFormat::Millis, true)
}
