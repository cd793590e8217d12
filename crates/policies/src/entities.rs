//! Converts principals, actions and resources to Cedar's entities, as [`granary_auth::schema_text`] declares them.

use std::collections::{BTreeMap, HashSet};
use std::sync::LazyLock;

use cedar_policy::{Context, Entities, Entity, EntityId, EntityTypeName, EntityUid, Request, RestrictedExpression};
use granary_auth::{Action, Principal, RequestContext, Resource};

/// The start of the keys that [`case_insensitive_tag`] makes.
const TAG_ALIAS_PREFIX: &str = "aws:ResourceTag/";

pub(crate) fn uid_of(resource: Resource<'_>) -> EntityUid {
    let (kind, id) = resource.kind_and_id();
    uid(kind, &id)
}

/// The feature group that a resource is in.
pub(crate) fn parent_of(resource: Resource<'_>) -> Option<EntityUid> {
    if let Resource::Feature(group, _) = resource { Some(uid("FeatureGroup", &group.name)) } else { None }
}

/// `arn_prefix` is `arn:aws:sagemaker:<region>:<account>:`.
fn entity_of(resource: Resource<'_>, arn_prefix: &str) -> Entity {
    let group_arn = |name: &str| format!("{arn_prefix}feature-group/{name}");
    let (name, arn, mut tags): (&str, _, BTreeMap<_, _>) = match &resource {
        Resource::Cluster => ("granary", "*".to_owned(), BTreeMap::new()),
        Resource::Group(group) => (&group.name, group_arn(&group.name), group.tags.iter().collect()),
        Resource::NewGroup(name, tags) => (name, group_arn(name), tags.iter().collect()),
        Resource::Feature(group, feature) => {
            (&feature.name, group_arn(&group.name), group.tags.iter().chain(&feature.parameters).collect())
        }
        Resource::Service(name) => (name, format!("{arn_prefix}feature-service/{name}"), BTreeMap::new()),
        Resource::Connection(name) => (name, format!("{arn_prefix}connection/{name}"), BTreeMap::new()),
        Resource::Aws(arn) => (arn.splitn(6, ':').last().unwrap_or(arn), (*arn).to_owned(), BTreeMap::new()),
    };
    // Otherwise a tag could pass for the second key of one that the resource does not have.
    tags.retain(|key, _| !key.starts_with(TAG_ALIAS_PREFIX));
    let aliases = tags.iter().map(|(key, value)| text(&case_insensitive_tag(key), value));
    let tags: BTreeMap<_, _> = tags.iter().map(|(key, value)| text(key, value)).chain(aliases).collect();
    let attributes = [text("name", name), text("arn", &arn), text("lower_case_arn", &arn.to_lowercase())];
    Entity::new_with_tags(uid_of(resource), attributes, parent_of(resource), tags).expect("texts can be evaluated")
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
        let entities = [user.expect("texts can be evaluated"), action, entity_of(resource, arn_prefix)];
        let uids = entities.each_ref().map(Entity::uid);
        Self { uids, entities: Entities::from_entities(entities, None).expect("they differ, and have no cycle") }
    }

    pub(crate) fn request(&self, context: Context) -> Request {
        let [principal, action, resource] = self.uids.clone();
        Request::new(principal, action, resource, context, None).expect("only a schema can refuse a request")
    }
}

pub(crate) fn context(request: RequestContext<'_>) -> Context {
    // Cedar does not parse the mixed notation that Rust writes for an IPv4 address in IPv6.
    let ip = request.source_ip().map(|ip| ("source_ip", RestrictedExpression::new_ip(ip.to_canonical().to_string())));
    let time = RestrictedExpression::new_datetime(request.time());
    let pairs = [("time", time), ("tls", RestrictedExpression::new_bool(request.is_tls()))].into_iter().chain(ip);
    // Without a context, statements that read it fail, which never permits anything.
    Context::from_pairs(pairs.map(|(name, value)| (name.to_owned(), value))).unwrap_or_else(|_| Context::empty())
}

/// The second key that each tag has in policies. IAM ignores the case of a tag's key, and Cedar cannot.
pub(crate) fn case_insensitive_tag(key: &str) -> String {
    format!("{TAG_ALIAS_PREFIX}{}", key.to_lowercase())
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
