//! Evaluates one version of the policies with Cedar, and remembers the decisions about feature groups.
//!
//! Cedar's result is the strongest of its statements' results. So the statements that do not read the context are
//! evaluated once, and combined with the others for each request.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::sync::{Arc, Weak};

use cedar_policy::{AuthorizationError, Context, Effect, PolicyId, PolicySet};
use granary_auth::{Action, HiddenFeatures, PolicyEngine, Principal, RequestContext, Resource, Verdict};
use granary_catalog::{CatalogView, Policies};
use granary_types::{Error, Feature, FeatureGroup, FeatureGroupId, FeatureOrdinal};
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use crate::entities::{self, RequestEntities};
use crate::policy::{self, Statement};

/// The memory of the remembered decisions.
const CACHE_BYTES_MAX: u64 = 16 << 20;

/// A decision as far as it can be made without the request.
#[derive(Debug)]
struct PartialDecision {
    verdict: Verdict,
    /// The statements that read the context.
    remaining: Option<Box<(PolicySet, RequestEntities)>>,
}

impl PartialDecision {
    fn complete(&self, context: RequestContext<'_>) -> Verdict {
        match self.remaining.as_deref() {
            None => self.verdict.clone(),
            Some((policies, entities)) => evaluate(policies, entities, Some(context)).max(self.verdict.clone()),
        }
    }
}

/// What is remembered for a principal, an action and a feature group.
#[derive(Debug)]
struct GroupDecision {
    /// [`CedarEngine::fingerprint`] of the group.
    fingerprint: u64,
    group: PartialDecision,
    hidden: HiddenFeatures,
    /// Features that the context may hide.
    undecided: Vec<(Vec<FeatureOrdinal>, PartialDecision)>,
}

impl GroupDecision {
    fn forbidden_features(&self, context: RequestContext<'_>) -> HiddenFeatures {
        let mut forbidden = self.hidden.clone();
        for (features, partial) in &self.undecided {
            forbidden.add(features, &partial.complete(context));
        }
        forbidden
    }
}

type CacheKey = (u128, Action, FeatureGroupId);
/// With the copy of the group that the decision was last used for.
type CacheEntry = (Weak<FeatureGroup>, Arc<GroupDecision>);

#[derive(Clone)]
struct EstimatedBytes;

impl Weighter<CacheKey, CacheEntry> for EstimatedBytes {
    fn weight(&self, _: &CacheKey, (_, decision): &CacheEntry) -> u64 {
        let partial = decision.undecided.iter().map(|(_, it)| it).chain([&decision.group]);
        let statements: usize = partial.filter_map(|it| Some(it.remaining.as_ref()?.0.num_of_policies() + 1)).sum();
        (512 + 32 * decision.hidden.len() + 1_024 * statements) as u64
    }
}

/// The [`PolicyEngine`] for Cedar, with one version of the policies. The default has none.
#[derive(Debug)]
pub struct CedarEngine {
    source: Arc<Policies>,
    /// By the name of their policy.
    statements: BTreeMap<String, Vec<Arc<Statement>>>,
    may_forbid_features: bool,
    arn_prefix: String,
    hasher: std::hash::RandomState,
    decisions: Cache<CacheKey, CacheEntry, EstimatedBytes, ahash::RandomState>,
}

impl Default for CedarEngine {
    fn default() -> Self {
        Self::new(Arc::default(), BTreeMap::new(), String::new())
    }
}

impl PolicyEngine for CedarEngine {
    fn validate(&self, name: &str, text: &str, catalog: Option<&CatalogView>) -> Result<(), Error> {
        policy::validate(name, text, catalog)
    }

    /// Parses only the policies that have changed.
    fn with_policies(&self, source: Arc<Policies>, arn_prefix: &str) -> Result<Arc<dyn PolicyEngine>, Error> {
        let mut statements = BTreeMap::new();
        for (name, stored) in &source.by_name {
            let parsed = if self.source.by_name.get(name) == Some(stored) {
                self.statements[name].clone()
            } else {
                policy::parse(name, &stored.text).map_err(|it| Error::new(it.kind, format!("{name}: {it}")))?
            };
            statements.insert(name.clone(), parsed);
        }
        Ok(Arc::new(Self::new(source, statements, arn_prefix.to_owned())))
    }

    fn source(&self) -> &Policies {
        &self.source
    }

    fn may_forbid_features(&self) -> bool {
        self.may_forbid_features
    }

    fn decide(
        &self,
        principal: &Principal,
        action: Action,
        resource: Resource<'_>,
        context: RequestContext<'_>,
    ) -> (Verdict, HiddenFeatures) {
        let Resource::Group(group) = resource else {
            let decision = self.decide_partially(&self.candidates(principal, action), principal, action, resource);
            return (decision.complete(context), HiddenFeatures::default());
        };
        let decision = self.remembered(principal, action, group);
        (decision.group.complete(context), decision.forbidden_features(context))
    }

    fn forbidden_features(
        &self,
        principal: &Principal,
        action: Action,
        group: &Arc<FeatureGroup>,
        context: RequestContext<'_>,
    ) -> HiddenFeatures {
        self.remembered(principal, action, group).forbidden_features(context)
    }

    fn text_of(&self, id: &str) -> Option<String> {
        let id = PolicyId::new(id);
        self.statements.values().flatten().find(|it| *it.policy.id() == id).map(|it| it.policy.to_string())
    }
}

impl CedarEngine {
    fn new(source: Arc<Policies>, statements: BTreeMap<String, Vec<Arc<Statement>>>, arn_prefix: String) -> Self {
        let decisions = Cache::with(1_024, CACHE_BYTES_MAX, EstimatedBytes, Default::default(), Default::default());
        let may_forbid_features = statements.values().flatten().any(|it| it.may_forbid_features());
        Self { source, statements, may_forbid_features, arn_prefix, hasher: Default::default(), decisions }
    }

    fn remembered(&self, principal: &Principal, action: Action, group: &Arc<FeatureGroup>) -> Arc<GroupDecision> {
        let key = (principal.digest(), action, group.id);
        let decision = match self.decisions.get(&key) {
            Some((known, decision)) if known.as_ptr() == Arc::as_ptr(group) => return decision,
            // Each version of the catalog has its own copy of the group.
            Some((_, decision)) if decision.fingerprint == self.fingerprint(group) => decision,
            _ => Arc::new(self.decide_group(principal, action, group)),
        };
        self.decisions.insert(key, (Arc::downgrade(group), Arc::clone(&decision)));
        decision
    }

    /// A keyed hash of everything that policies can read about a group.
    fn fingerprint(&self, group: &FeatureGroup) -> u64 {
        let features: Vec<_> = group.schema.all_features_ever().map(|it| (&it.name, &it.parameters)).collect();
        self.hasher.hash_one((&group.name, &group.tags, features))
    }

    fn decide_group(&self, principal: &Principal, action: Action, group: &Arc<FeatureGroup>) -> GroupDecision {
        let partial =
            self.decide_partially(&self.candidates(principal, action), principal, action, Resource::Group(group));
        let mut decision = GroupDecision {
            fingerprint: self.fingerprint(group),
            group: partial,
            hidden: HiddenFeatures::default(),
            undecided: Vec::new(),
        };
        let on_features = match action {
            Action::WriteFeature => action,
            _ if action.group() == Action::ReadFeature.group() => Action::ReadFeature,
            _ => return decision,
        };
        let mut forbids = self.candidates(principal, on_features);
        forbids.retain(|it| it.policy.effect() == Effect::Forbid);
        let (for_each, for_all): (Vec<_>, Vec<_>) = forbids.into_iter().partition(|it| it.distinguishes_features);
        let can_be_hidden = |it: &&Feature| !group.is_key_or_event_time(it.ordinal);
        // Files may still have the values of a dropped feature.
        let features: Vec<_> = group.schema.all_features_ever().filter(can_be_hidden).collect();
        let cases = features.chunks(1).map(|one| (one, &for_each)).chain([(&features[..], &for_all)]);
        for (features, statements) in
            cases.filter(|(features, statements)| !features.is_empty() && !statements.is_empty())
        {
            let resource = Resource::Feature(group, features[0]);
            let partial = self.decide_partially(statements, principal, on_features, resource);
            let ordinals: Vec<_> = features.iter().map(|feature| feature.ordinal).collect();
            decision.hidden.add(&ordinals, &partial.verdict);
            if partial.remaining.is_some() {
                decision.undecided.push((ordinals, partial));
            }
        }
        decision
    }

    fn candidates(&self, principal: &Principal, action: Action) -> Vec<&Statement> {
        self.statements.values().flatten().map(Arc::as_ref).filter(|it| it.may_apply(principal, action)).collect()
    }

    fn decide_partially(
        &self,
        candidates: &[&Statement],
        principal: &Principal,
        action: Action,
        resource: Resource<'_>,
    ) -> PartialDecision {
        let (uid, parent) = (entities::uid_of(resource), entities::parent_of(resource));
        let [fixed, remaining] = [false, true].map(|reads_context| {
            let chosen = candidates.iter().filter(|it| it.reads_context == reads_context);
            let chosen = chosen.filter(|it| it.may_apply_to(&uid, parent.as_ref()));
            PolicySet::from_policies(chosen.map(|it| it.policy.clone())).expect("the ids of statements differ")
        });
        if fixed.is_empty() && remaining.is_empty() {
            return PartialDecision { verdict: Verdict::NotPermitted, remaining: None };
        }
        let entities = RequestEntities::new(principal, action, resource, &self.arn_prefix);
        let verdict = evaluate(&fixed, &entities, None);
        PartialDecision { verdict, remaining: (!remaining.is_empty()).then(|| Box::new((remaining, entities))) }
    }
}

/// Cedar skips a statement that fails, as by an overflow. Here a `forbid` that fails forbids.
fn evaluate(policies: &PolicySet, entities: &RequestEntities, request: Option<RequestContext<'_>>) -> Verdict {
    let context = request.map_or_else(Context::empty, entities::context);
    let response =
        cedar_policy::Authorizer::new().is_authorized(&entities.request(context), policies, &entities.entities);
    let verdict_of = |id: &PolicyId| match policies.policy(id).map(cedar_policy::Policy::effect) {
        Some(Effect::Permit) => Verdict::Permitted(AsRef::<str>::as_ref(id).into()),
        _ => Verdict::Forbidden(AsRef::<str>::as_ref(id).into()),
    };
    let failed = response.diagnostics().errors().map(|AuthorizationError::PolicyEvaluationError(error)| {
        if !request.is_some_and(|request| request.blames_address(error.policy_id().as_ref())) {
            tracing::warn!(%error, "a statement of a policy cannot be evaluated");
        }
        verdict_of(error.policy_id())
    });
    let failed = failed.filter(|verdict| matches!(verdict, Verdict::Forbidden(_)));
    response.diagnostics().reason().map(verdict_of).chain(failed).max().unwrap_or(Verdict::NotPermitted)
}
