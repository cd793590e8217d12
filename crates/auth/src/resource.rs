//! The resources that actions are applied to.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use granary_types::computed::without_version;
use granary_types::{Feature, FeatureGroup};

/// What an action is applied to.
#[derive(Debug, Clone, Copy)]
pub enum Resource<'a> {
    /// The cluster as a whole.
    Cluster,
    /// A feature group of the catalog. Only decisions about these are remembered.
    Group(&'a Arc<FeatureGroup>),
    /// A feature group that does not exist, or not yet, by its name and tags.
    NewGroup(&'a str, &'a BTreeMap<String, String>),
    /// A feature of a group.
    Feature(&'a FeatureGroup, &'a Feature),
    /// A feature service, by its name.
    Service(&'a str),
    /// A connection to Kafka, by its name in the configuration of the consumers.
    Connection(&'a str),
    /// A resource of another AWS service by its ARN; `*` for an action that has none.
    Aws(&'a str),
}

impl<'a> Resource<'a> {
    /// A feature group of which only the name is known. Policies do not see the version of a view.
    pub fn group_named(name: &'a str) -> Self {
        static NO_TAGS: BTreeMap<String, String> = BTreeMap::new();
        Self::NewGroup(without_version(name), &NO_TAGS)
    }

    /// The type and the id by which policies name the resource.
    pub fn kind_and_id(&self) -> (&'static str, Cow<'a, str>) {
        match *self {
            Self::Cluster => ("Cluster", "granary".into()),
            Self::Group(group) => ("FeatureGroup", Cow::Borrowed(&group.name)),
            Self::NewGroup(name, _) => ("FeatureGroup", name.into()),
            Self::Feature(group, feature) => ("Feature", format!("{}/{}", group.name, feature.name).into()),
            Self::Service(name) => ("FeatureService", name.into()),
            Self::Connection(name) => ("Connection", name.into()),
            Self::Aws(arn) => ("AwsResource", arn.into()),
        }
    }
}

/// As in a policy: `FeatureGroup::"users"`.
impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, id) = self.kind_and_id();
        write!(f, "{kind}::\"{}\"", id.escape_debug())
    }
}
