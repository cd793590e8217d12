//! Converts principals, actions and resources to Cedar's entities, as the schema in [`crate::action`] declares them.

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::sync::{Arc, LazyLock};

use cedar_policy::{Context, Entities, Entity, EntityId, EntityTypeName, EntityUid, Request, RestrictedExpression};
use chrono::{DateTime, SecondsFormat};
use granary_tls::ConnectionInfo;
use granary_types::computed::without_version;
use granary_types::{Feature, FeatureGroup};

use crate::action::Action;
use crate::principal::Principal;

/// The start of the keys that [`case_insensitive_tag`] makes.
const TAG_ALIAS_PREFIX: &str = "aws:ResourceTag/";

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

    pub(crate) fn uid(&self) -> EntityUid {
        match self {
            Self::Cluster => uid("Cluster", "granary"),
            Self::Group(group) => uid("FeatureGroup", &group.name),
            Self::NewGroup(name, _) => uid("FeatureGroup", name),
            Self::Feature(group, feature) => uid("Feature", &format!("{}/{}", group.name, feature.name)),
            Self::Service(name) => uid("FeatureService", name),
            Self::Connection(name) => uid("Connection", name),
            Self::Aws(arn) => uid("AwsResource", arn),
        }
    }

    /// The feature group that this resource is in.
    pub(crate) fn parent(&self) -> Option<EntityUid> {
        if let Self::Feature(group, _) = self { Some(uid("FeatureGroup", &group.name)) } else { None }
    }

    /// `arn_prefix` is `arn:aws:sagemaker:<region>:<account>:`.
    fn entity(&self, arn_prefix: &str) -> Entity {
        let group_arn = |name: &str| format!("{arn_prefix}feature-group/{name}");
        let (name, arn, mut tags): (&str, _, BTreeMap<_, _>) = match self {
            Self::Cluster => ("granary", "*".to_owned(), BTreeMap::new()),
            Self::Group(group) => (&group.name, group_arn(&group.name), group.tags.iter().collect()),
            Self::NewGroup(name, tags) => (name, group_arn(name), tags.iter().collect()),
            Self::Feature(group, feature) => {
                (&feature.name, group_arn(&group.name), group.tags.iter().chain(&feature.parameters).collect())
            }
            Self::Service(name) => (name, format!("{arn_prefix}feature-service/{name}"), BTreeMap::new()),
            Self::Connection(name) => (name, format!("{arn_prefix}connection/{name}"), BTreeMap::new()),
            Self::Aws(arn) => (arn.splitn(6, ':').last().unwrap_or(arn), (*arn).to_owned(), BTreeMap::new()),
        };
        // Otherwise a tag could pass for the second key of one that the resource does not have.
        tags.retain(|key, _| !key.starts_with(TAG_ALIAS_PREFIX));
        let aliases = tags.iter().map(|(key, value)| text(&case_insensitive_tag(key), value));
        let tags: BTreeMap<_, _> = tags.iter().map(|(key, value)| text(key, value)).chain(aliases).collect();
        Entity::new_with_tags(self.uid(), [text("name", name), text("arn", &arn)], self.parent(), tags)
            .expect("texts can be evaluated")
    }
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.uid().fmt(f)
    }
}

/// A principal, an action and a resource, with everything that a policy can read about them.
#[derive(Debug)]
pub(crate) struct RequestEntities {
    uids: [EntityUid; 3],
    pub(crate) entities: Entities,
}

impl RequestEntities {
    pub(crate) fn new(principal: &Principal, action: Action, resource: Resource<'_>, arn_prefix: &str) -> Self {
        let roles = principal.roles().iter().map(|role| uid("Role", role));
        let user = Entity::new_with_tags(uid("User", principal.name()), [text("name", principal.name())], roles, []);
        let action = Entity::new_no_attrs(uid("Action", action.name()), HashSet::from([uid("Action", action.group())]));
        let entities = [user.expect("texts can be evaluated"), action, resource.entity(arn_prefix)];
        let uids = entities.each_ref().map(Entity::uid);
        Self { uids, entities: Entities::from_entities(entities, None).expect("they differ, and have no cycle") }
    }

    pub(crate) fn request(&self, context: Context) -> Request {
        let [principal, action, resource] = self.uids.clone();
        Request::new(principal, action, resource, context, None).expect("only a schema can refuse a request")
    }
}

/// The context of a request over `connection`, at `now_ms` since the Unix epoch.
pub(crate) fn context(connection: &ConnectionInfo, now_ms: u64) -> Context {
    // Cedar does not parse the mixed notation that Rust writes for an IPv4 address in IPv6.
    let ip = RestrictedExpression::new_ip(connection.source_ip.to_canonical().to_string());
    let time = RestrictedExpression::new_datetime(time_text(now_ms));
    let pairs = [("source_ip", ip), ("time", time), ("tls", RestrictedExpression::new_bool(connection.is_tls))];
    // Without a context, statements that read it fail, which never permits anything.
    Context::from_pairs(pairs.map(|(name, value)| (name.to_owned(), value))).unwrap_or_else(|_| Context::empty())
}

/// The second key that each tag has in policies. IAM ignores the case of a tag's key, and Cedar cannot.
pub(crate) fn case_insensitive_tag(key: &str) -> String {
    format!("{TAG_ALIAS_PREFIX}{}", key.to_lowercase())
}

/// RFC 3339 with milliseconds and `Z`, the only form with a fraction that Cedar accepts for UTC.
pub(crate) fn time_text(ms: u64) -> String {
    DateTime::from_timestamp_millis(ms.cast_signed()).unwrap_or_default().to_rfc3339_opts(SecondsFormat::Millis, true)
}

fn uid(kind: &str, id: &str) -> EntityUid {
    // Parsing the name of a type takes longer than most decisions.
    static TYPES: LazyLock<[EntityTypeName; 9]> = LazyLock::new(|| {
        let names = [
            "User",
            "Role",
            "Action",
            "Cluster",
            "FeatureGroup",
            "Feature",
            "FeatureService",
            "Connection",
            "AwsResource",
        ];
        names.map(|name| name.parse().expect("an identifier"))
    });
    let kind = TYPES.iter().find(|it| it.basename() == kind).expect("a type of the schema");
    EntityUid::from_type_name_and_id(kind.clone(), EntityId::new(id))
}

/// The type and the id of an entity.
pub(crate) fn parts(uid: &EntityUid) -> (&str, &str) {
    (uid.type_name().basename(), uid.id().unescaped())
}

fn text(name: &str, value: &str) -> (String, RestrictedExpression) {
    (name.to_owned(), RestrictedExpression::new_string(value.to_owned()))
}
