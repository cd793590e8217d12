//! Stores the locations in S3 that are registered with Lake Formation, in `lake-formation/locations/<hash of the ARN>`.

use std::collections::BTreeSet;

use object_store::Result;
use object_store::path::Path;
use serde::{Deserialize, Serialize};

use crate::documents::{Documents, digest};
use crate::object_paths::S3Uri;

/// A registered location.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RegisteredLocation {
    /// Without a final slash.
    pub(crate) arn: String,
    pub(crate) role_arn: String,
    pub(crate) with_federation: Option<bool>,
    pub(crate) hybrid_access: Option<bool>,
    pub(crate) updated_ms: u64,
}

/// All registered locations. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Locations {
    documents: Documents,
}

/// The document's name, for the part of an ARN after the partition: a bucket, with an optional prefix.
fn document_name(bucket_and_prefix: &str) -> String {
    digest(&[bucket_and_prefix])
}

/// The bucket and prefix of `arn:aws:s3:::bucket/prefix`.
pub(crate) fn bucket_and_prefix(arn: &str) -> Option<&str> {
    let (partition, prefix) = arn.strip_prefix("arn:")?.split_once(":s3:::")?;
    let prefix = prefix.trim_end_matches('/');
    (partition.starts_with("aws") && !partition.contains(':') && !prefix.is_empty()).then_some(prefix)
}

impl Locations {
    pub(crate) fn new(documents: Documents) -> Self {
        Self { documents }
    }

    fn directory(&self) -> Path {
        self.documents.path(&["lake-formation", "locations"])
    }

    fn path(&self, prefix: &str) -> Path {
        self.directory().join(document_name(prefix))
    }

    /// Stores a new location; returns whether it is new.
    pub(crate) async fn register(&self, prefix: &str, location: &RegisteredLocation) -> Result<bool> {
        self.documents.create(&self.path(prefix), location).await
    }

    pub(crate) async fn get(&self, prefix: &str) -> Result<Option<RegisteredLocation>> {
        self.documents.get(&self.path(prefix)).await
    }

    pub(crate) async fn update(&self, prefix: &str, location: &RegisteredLocation) -> Result<()> {
        self.documents.put(&self.path(prefix), location).await
    }

    /// Deletes a location; returns whether it existed.
    pub(crate) async fn deregister(&self, prefix: &str) -> Result<bool> {
        self.documents.delete(&self.path(prefix)).await
    }

    /// All locations, sorted by ARN.
    pub(crate) async fn all(&self) -> Result<Vec<RegisteredLocation>> {
        let mut all = Vec::new();
        for meta in self.documents.list(&self.directory()).await? {
            all.extend(self.documents.get::<RegisteredLocation>(&meta.location).await?);
        }
        all.sort_unstable_by(|a, b| a.arn.cmp(&b.arn));
        Ok(all)
    }

    /// The names of all locations, to check many tables at once.
    pub(crate) async fn registered(&self) -> Result<LocationSet> {
        let listed = self.documents.list(&self.directory()).await?;
        Ok(LocationSet(listed.iter().filter_map(|meta| meta.location.filename().map(str::to_owned)).collect()))
    }
}

/// The names of all registered locations.
#[derive(Debug)]
pub(crate) struct LocationSet(BTreeSet<String>);

impl LocationSet {
    /// Whether an `s3://` location is in a registered one.
    pub(crate) fn contains(&self, location: &str) -> bool {
        let Ok(S3Uri { bucket, key }) = S3Uri::parse(location) else { return false };
        let prefix = format!("{bucket}/{key}");
        let prefix = prefix.trim_end_matches('/');
        let ends = prefix.match_indices('/').map(|(at, _)| at).chain([prefix.len()]);
        ends.into_iter().any(|end| self.0.contains(&document_name(&prefix[..end])))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_contains_everything_below_it() {
        let registered = LocationSet([document_name("lake/features")].into());
        for (location, within) in [
            ("s3://lake/features", true),
            ("s3://lake/features/", true),
            ("s3://lake/features/a/b/", true),
            ("s3://lake/features-2", false),
            ("s3://lake", false),
            ("s3://other/features", false),
        ] {
            assert_eq!(registered.contains(location), within, "{location}");
        }
        assert!(LocationSet([document_name("lake")].into()).contains("s3://lake/features"));
    }

    #[test]
    fn only_arns_of_s3_locations_are_parsed() {
        assert_eq!(bucket_and_prefix("arn:aws:s3:::lake/a/"), Some("lake/a"));
        assert_eq!(bucket_and_prefix("arn:aws-cn:s3:::lake"), Some("lake"));
        for wrong in
            ["s3://lake", "arn:aws:s3:::", "arn:aws:s3:::/", "arn:aws:glue:eu-west-1:1:table/a/b", "arn:x:s3:::a"]
        {
            assert_eq!(bucket_and_prefix(wrong), None, "{wrong}");
        }
    }
}
