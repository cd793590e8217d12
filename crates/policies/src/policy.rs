//! Parses and validates policies. A policy is a named text with any number of Cedar statements.

use std::sync::{Arc, LazyLock};

use cedar_policy::{
    ActionConstraint, Effect, EntityUid, Policy, PolicyId, PolicySet, PrincipalConstraint, ResourceConstraint, Schema,
    ValidationMode, Validator,
};
use granary_auth::{Action, Principal, schema_text};
use granary_catalog::{CatalogView, POLICY_BYTES_MAX};
use granary_types::{Error, ErrorKind};
use miette::Diagnostic;
use serde_json::Value;

use crate::entities::parts;

/// The most operators and brackets in a statement. It bounds the depth to which Cedar's parser recurses.
const OPERATORS_MAX: usize = 1_000;
/// The deepest expression, which the threads that serve requests must be able to evaluate. Without optimization,
/// Cedar takes about 50 KiB of their 2 MiB of stack for each level.
const DEPTH_MAX: usize = 32;
/// Enough for [`OPERATORS_MAX`] in a debug build. Only the used part needs memory.
const PARSER_STACK_BYTES: usize = 512 << 20;

/// A Cedar statement, with what is needed to skip it quickly.
#[derive(Debug)]
pub(crate) struct Statement {
    /// Its id is `<policy>/<@id or number>`.
    pub(crate) policy: Policy,
    pub(crate) reads_context: bool,
    /// Whether it can tell two features of one group apart.
    pub(crate) distinguishes_features: bool,
    /// Whether it names a feature, or has the condition `is Feature`.
    mentions_features: bool,
    principal: PrincipalConstraint,
    actions: Vec<Action>,
    resource: ResourceConstraint,
}

impl Statement {
    fn new(policy: Policy) -> Result<Self, Error> {
        let json = policy.to_json().map_err(|error| Error::invalid(error.to_string()))?;
        // Each operator is an object in an object.
        if depth(&json["conditions"]) > 2 * DEPTH_MAX {
            let id = policy.id();
            return Err(Error::invalid(format!("statement {id} nests more than {DEPTH_MAX} operators: split it")));
        }
        let named = match policy.action_constraint() {
            ActionConstraint::Any => None,
            ActionConstraint::In(uids) => Some(uids),
            ActionConstraint::Eq(uid) => Some(vec![uid]),
        };
        let is_named = |action: &Action| {
            named
                .as_ref()
                .is_none_or(|uids| uids.iter().any(|uid| [action.name(), action.group()].contains(&parts(uid).1)))
        };
        let names_feature = policy.entity_literals().iter().any(|uid| parts(uid).0 == "Feature");
        Ok(Self {
            reads_context: has_member(&json["conditions"], "Var", "context"),
            distinguishes_features: names_feature || has_member(&json["conditions"], "Var", "resource"),
            mentions_features: names_feature || has_member(&json["conditions"], "entity_type", "Feature"),
            principal: policy.principal_constraint(),
            actions: Action::ALL.iter().copied().filter(is_named).collect(),
            resource: policy.resource_constraint(),
            policy,
        })
    }

    /// False only if the scope excludes this principal or action. Cedar decides everything else.
    pub(crate) fn may_apply(&self, principal: &Principal, action: Action) -> bool {
        use PrincipalConstraint::{Any, Eq, In, Is, IsIn};
        let is_principal = match &self.principal {
            Any | Is(_) => true,
            Eq(uid) | In(uid) | IsIn(_, uid) => {
                parts(uid).1 == &**principal.name() || principal.roles().contains(parts(uid).1)
            }
        };
        is_principal && self.actions.contains(&action)
    }

    /// False only if the scope excludes this resource.
    pub(crate) fn may_apply_to(&self, resource: &EntityUid, parent: Option<&EntityUid>) -> bool {
        use ResourceConstraint::{Any, Eq, In, Is, IsIn};
        match &self.resource {
            Any => true,
            Is(kind) => kind == resource.type_name(),
            Eq(uid) => uid == resource,
            In(uid) | IsIn(_, uid) => uid == resource || Some(uid) == parent,
        }
    }

    /// False only if the statement cannot forbid an action on any feature.
    pub(crate) fn may_forbid_features(&self) -> bool {
        self.policy.effect() == Effect::Forbid && self.actions.iter().any(|it| it.is_on_features())
    }

    fn is_only_about_features(&self) -> bool {
        use ResourceConstraint::{Any, Eq, In, Is, IsIn};
        let kind = match &self.resource {
            Any => "",
            Is(kind) | IsIn(kind, _) => kind.basename(),
            Eq(uid) | In(uid) => parts(uid).0,
        };
        kind == "Feature" || (!self.actions.is_empty() && self.actions.iter().all(|it| it.is_on_features()))
    }
}

/// Validates a policy strictly against the schema. With a catalog, the feature groups and features that it names must
/// exist. Blocks for about a millisecond per statement.
///
/// # Errors
/// `Invalid`, with the line of the first mistake where Cedar knows it.
pub fn validate(name: &str, text: &str, catalog: Option<&CatalogView>) -> Result<(), Error> {
    static VALIDATOR: LazyLock<Validator> =
        LazyLock::new(|| Validator::new(Schema::from_cedarschema_str(&schema_text()).expect("the schema is valid").0));
    let statements = parse(name, text)?;
    for statement in &statements {
        let checked = check_meaning(statement, catalog);
        checked.map_err(|error| Error::invalid(format!("statement {}: {error}", statement.policy.id())))?;
    }
    on_large_stack(|| {
        let policies = PolicySet::from_policies(statements.iter().map(|it| it.policy.clone())).expect("ids differ");
        let result = VALIDATOR.validate(&policies, ValidationMode::Strict);
        let errors = result.validation_errors().map(|error| describe(error, text));
        // A `forbid` that can never apply is only a warning for Cedar.
        let mut mistakes = errors.chain(result.validation_warnings().map(|warning| describe(warning, text)));
        mistakes.next().map_or(Ok(()), Err)
    })
}

/// Refuses what is valid Cedar, but would not have the effect that its author expects.
fn check_meaning(statement: &Statement, catalog: Option<&CatalogView>) -> Result<(), Error> {
    if statement.policy.effect() == Effect::Permit && statement.is_only_about_features() {
        return Err(Error::invalid("features cannot be permitted: permit their group, and forbid the other features"));
    }
    // In plain Cedar, `permit … unless { resource == Feature::"users/salary" }` would keep this feature closed.
    if statement.policy.effect() == Effect::Permit && statement.mentions_features {
        return Err(Error::invalid("a permit cannot leave features out: hide them with a forbid"));
    }
    if statement.is_only_about_features() && !statement.actions.iter().any(|it| it.is_on_features()) {
        return Err(Error::invalid(
            "the actions on a feature are ReadFeature and WriteFeature, which apply to every kind of read and write",
        ));
    }
    for uid in statement.policy.entity_literals() {
        let (group, feature) = match parts(&uid) {
            ("Cluster", id) if id != "granary" => return Err(Error::invalid("the cluster is Cluster::\"granary\"")),
            // Cedar 4.15 refuses it too, but suggests an unrelated action.
            ("Action", name) if !Action::ALL.iter().any(|it| [it.name(), it.group()].contains(&name)) => {
                return Err(Action::unknown(name));
            }
            ("FeatureGroup", group) => (group, None),
            ("Feature", id) => match id.split_once('/') {
                Some((group, feature)) => (group, Some(feature)),
                None => return Err(Error::invalid(format!("{uid} is not Feature::\"group/feature\""))),
            },
            _ => continue,
        };
        let Some(catalog) = catalog else { continue };
        // Statements about a deleted group still protect its table.
        let deleted = || catalog.deleted_groups().into_iter().rfind(|deleted| deleted.name == group);
        let group = catalog.group(group).or_else(deleted).ok_or_else(|| catalog.unknown_group(group))?;
        let Some(name) = feature else { continue };
        let feature =
            group.schema.all_features_ever().find(|it| it.name == name).ok_or_else(|| group.unknown_feature(name))?;
        let is_scope =
            matches!(&statement.resource, ResourceConstraint::Eq(it) | ResourceConstraint::In(it) if *it == uid);
        if is_scope && group.is_key_or_event_time(feature.ordinal) {
            return Err(Error::invalid("the record identifier and the event time cannot be hidden or made read-only"));
        }
    }
    Ok(())
}

/// The statements of a policy, in the order of its text.
pub(crate) fn parse(name: &str, text: &str) -> Result<Vec<Arc<Statement>>, Error> {
    check_size(text)?;
    on_large_stack(|| {
        let set: PolicySet = text.parse().map_err(|error| describe(&error, text))?;
        if set.templates().next().is_some() || set.policies().next().is_none() {
            return Err(Error::invalid("a policy needs at least one statement, and cannot have templates"));
        }
        let mut statements: Vec<Arc<Statement>> = Vec::new();
        for (policy, number) in (0..).map_while(|index| set.policy(&PolicyId::new(format!("policy{index}")))).zip(1..) {
            let id = policy.annotation("id").map_or_else(|| format!("{name}/{number}"), |id| format!("{name}/{id}"));
            let id = PolicyId::new(id);
            if statements.iter().any(|earlier| *earlier.policy.id() == id) {
                return Err(Error::invalid(format!("two statements have the same id: id={id}")));
            }
            statements.push(Arc::new(Statement::new(policy.new_id(id))?));
        }
        assert_eq!(statements.len(), set.policies().count(), "Cedar numbers the statements of a text");
        Ok(statements)
    })
}

/// Bounds the text, and the operators of each statement outside of strings and comments.
fn check_size(text: &str) -> Result<(), Error> {
    if text.len() > POLICY_BYTES_MAX {
        return Err(Error::invalid(format!("a policy has at most {POLICY_BYTES_MAX} bytes, got {}", text.len())));
    }
    let (mut bytes, mut operators, mut brackets) = (text.bytes().peekable(), 0, 0_usize);
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => while bytes.next().is_some_and(|it| it != b'"' && (it != b'\\' || bytes.next().is_some())) {},
            b'/' if bytes.peek() == Some(&b'/') => while bytes.next().is_some_and(|it| !b"\r\n".contains(&it)) {},
            b'(' | b'[' | b'{' => (operators, brackets) = (operators + 1, brackets + 1),
            b')' | b']' | b'}' => brackets = brackets.saturating_sub(1),
            b';' if brackets == 0 => operators = 0,
            b'i' if bytes.peek() == Some(&b'f') => operators += 1,
            b'.' | b'&' | b'|' | b'+' | b'-' | b'*' | b'!' => operators += 1,
            _ => {}
        }
        if operators > OPERATORS_MAX {
            return Err(Error::invalid(format!("a statement has more than {OPERATORS_MAX} operators: split it")));
        }
    }
    Ok(())
}

fn on_large_stack<T: Send>(work: impl FnOnce() -> Result<T, Error> + Send) -> Result<T, Error> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("policy".to_owned()).stack_size(PARSER_STACK_BYTES);
        let thread = thread.spawn_scoped(scope, work);
        let thread = thread.map_err(|error| Error::new(ErrorKind::Overloaded, format!("start a thread: {error}")))?;
        thread.join().unwrap_or_else(|_| Err(Error::new(ErrorKind::Internal, "the parser of policies panicked")))
    })
}

fn describe(mistake: &dyn Diagnostic, text: &str) -> Error {
    let label = mistake.labels().and_then(|mut labels| labels.next());
    let line =
        label.as_ref().and_then(|label| text.get(..label.offset())).map(|before| before.matches('\n').count() + 1);
    let line = line.map(|line| format!("line {line}: ")).unwrap_or_default();
    let help = mistake.help().map(|help| help.to_string()).or_else(|| Some(label?.label()?.to_owned()));
    Error::invalid(format!("{line}{mistake}{}", help.map(|help| format!("; {help}")).unwrap_or_default()))
}

/// Whether an expression in Cedar's JSON format has this member at any depth. A variable is the value of `Var`.
fn has_member(json: &Value, key: &str, value: &str) -> bool {
    json[key] == value || children(json).any(|child| has_member(child, key, value))
}

fn depth(json: &Value) -> usize {
    1 + children(json).map(depth).max().unwrap_or(0)
}

fn children(json: &Value) -> impl Iterator<Item = &Value> {
    json.as_array().into_iter().flatten().chain(json.as_object().into_iter().flat_map(|object| object.values()))
}
