//! Evaluates one version of the policies with Cedar, and remembers the decisions about feature groups.
//!
//! Cedar's result is the strongest of its statements' results. So the statements that do not read the context are
//! evaluated once, and combined with the others for each request.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::sync::{Arc, Weak};

use cedar_policy::{AuthorizationError, Context, Effect, PolicyId, PolicySet};
use granary_catalog::Policies;
use granary_types::computed::{Expression, WindowView};
use granary_types::{Error, Feature, FeatureGroup, FeatureGroupId, FeatureOrdinal};
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use crate::action::Action;
use crate::entities::{RequestEntities, Resource};
use crate::policy::{self, Statement};
use crate::principal::Principal;

/// The memory of the remembered decisions.
const CACHE_BYTES_MAX: u64 = 16 << 20;

/// The result of some statements, from the weakest to the strongest, with the id of the one that decides.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    NotPermitted,
    Permitted(Arc<str>),
    Forbidden(Arc<str>),
}

/// The features of a group that a caller may not read. Cheap to clone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HiddenFeatures(Option<Arc<BTreeMap<FeatureOrdinal, Arc<str>>>>);

impl HiddenFeatures {
    /// Whether every feature may be read.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Whether this feature is hidden.
    pub fn contains(&self, feature: FeatureOrdinal) -> bool {
        self.forbidden_by(feature).is_some()
    }

    /// The id of the statement that hides a feature.
    pub fn forbidden_by(&self, feature: FeatureOrdinal) -> Option<&Arc<str>> {
        self.0.as_ref()?.get(&feature)
    }

    pub(crate) fn ordinals(&self) -> impl Iterator<Item = FeatureOrdinal> {
        self.0.iter().flat_map(|features| features.keys().copied())
    }

    /// Hides the features of a view that are computed from the `hidden` features of its source. Fails if a hidden
    /// feature decides to which entity an event belongs.
    pub(crate) fn inherit(&mut self, view: &WindowView, hidden: &Self) -> Result<(), Verdict> {
        let refusal = |it: &Expression| {
            it.variables.iter().find_map(|it| hidden.forbidden_by(it.ordinal)).cloned().map(Verdict::Forbidden)
        };
        for (index, aggregate) in view.aggregates.iter().enumerate() {
            if let Some(verdict) = refusal(&view.arguments[aggregate.argument]) {
                self.add(&[view.ordinal_of(index)], &verdict);
            }
        }
        view.keys.iter().find_map(refusal).map_or(Ok(()), Err)
    }

    /// The features of a view that are computed from the hidden features of its inputs. A hidden key hides all features, and so does
    /// any hidden input of a scheduled view or a serving log. Empty for other groups.
    pub(crate) fn of_view(group: &FeatureGroup, hidden_in: impl Fn(FeatureGroupId) -> Self) -> Self {
        let mut inherited = Self::default();
        let of_key = group.view.as_ref().and_then(|view| inherited.inherit(view, &hidden_in(view.source)).err());
        let mut of_inputs =
            group.inputs().iter().filter_map(|input| hidden_in(input.group).refusal_of(&input.features));
        if let Some(verdict) = of_key.or_else(|| of_inputs.next()) {
            let features = group.schema.features().iter().map(|feature| feature.ordinal);
            inherited.add(&features.filter(|it| !group.is_key_or_event_time(*it)).collect::<Vec<_>>(), &verdict);
        }
        inherited
    }

    /// The verdict of the statement that hides one of these features, if there is such a statement.
    pub(crate) fn refusal_of(&self, features: &[FeatureOrdinal]) -> Option<Verdict> {
        features.iter().find_map(|feature| self.forbidden_by(*feature)).cloned().map(Verdict::Forbidden)
    }

    pub(crate) fn extend(&mut self, other: &Self) {
        if let Some(features) = &other.0 {
            Arc::make_mut(self.0.get_or_insert_default()).extend(BTreeMap::clone(features));
        }
    }

    fn add(&mut self, features: &[FeatureOrdinal], verdict: &Verdict) {
        if let Verdict::Forbidden(id) = verdict {
            Arc::make_mut(self.0.get_or_insert_default()).extend(features.iter().map(|it| (*it, Arc::clone(id))));
        }
    }
}

/// A decision as far as it can be made without the request.
#[derive(Debug)]
struct PartialDecision {
    verdict: Verdict,
    /// The statements that read the context.
    remaining: Option<Box<(PolicySet, RequestEntities)>>,
}

impl PartialDecision {
    fn complete(&self, context: impl FnOnce() -> Context) -> Verdict {
        match self.remaining.as_deref() {
            None => self.verdict.clone(),
            Some((policies, entities)) => evaluate(policies, entities, context()).max(self.verdict.clone()),
        }
    }
}

/// What is remembered for a principal, an action and a feature group.
#[derive(Debug)]
struct GroupDecision {
    /// [`CompiledPolicies::fingerprint`] of the group.
    fingerprint: u64,
    group: PartialDecision,
    hidden: HiddenFeatures,
    /// Features that the context may hide.
    undecided: Vec<(Vec<FeatureOrdinal>, PartialDecision)>,
}

impl GroupDecision {
    fn forbidden_features(&self, context: impl Fn() -> Context) -> HiddenFeatures {
        let mut forbidden = self.hidden.clone();
        for (features, partial) in &self.undecided {
            forbidden.add(features, &partial.complete(&context));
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
        (512 + 32 * decision.hidden.0.as_ref().map_or(0, |hidden| hidden.len()) + 1_024 * statements) as u64
    }
}

/// One version of the policies, parsed.
#[derive(Debug)]
pub(crate) struct CompiledPolicies {
    pub(crate) source: Arc<Policies>,
    /// By the name of their policy.
    statements: BTreeMap<String, Vec<Arc<Statement>>>,
    /// False if no feature is protected from anybody, so that puts need not look.
    pub(crate) may_forbid_features: bool,
    arn_prefix: String,
    hasher: std::hash::RandomState,
    decisions: Cache<CacheKey, CacheEntry, EstimatedBytes, ahash::RandomState>,
}

impl CompiledPolicies {
    /// Parses the policies that differ from those of `previous`.
    pub(crate) fn new(source: Arc<Policies>, previous: Option<&Self>, arn_prefix: String) -> Result<Self, Error> {
        let mut statements = BTreeMap::new();
        for (name, stored) in &source.by_name {
            let parsed = match previous.filter(|previous| previous.source.by_name.get(name) == Some(stored)) {
                Some(previous) => previous.statements[name].clone(),
                None => policy::parse(name, &stored.text).map_err(|it| Error::new(it.kind, format!("{name}: {it}")))?,
            };
            statements.insert(name.clone(), parsed);
        }
        let decisions = Cache::with(1_024, CACHE_BYTES_MAX, EstimatedBytes, Default::default(), Default::default());
        let may_forbid_features = statements.values().flatten().any(|it| it.may_forbid_features());
        Ok(Self { source, statements, may_forbid_features, arn_prefix, hasher: Default::default(), decisions })
    }

    /// Decides a request. For a read of a feature group it also finds the features that are hidden.
    pub(crate) fn decide(
        &self,
        principal: &Principal,
        action: Action,
        resource: Resource<'_>,
        context: impl Fn() -> Context,
    ) -> (Verdict, HiddenFeatures) {
        let Resource::Group(group) = resource else {
            let decision = self.decide_partially(&self.candidates(principal, action), principal, action, resource);
            return (decision.complete(context), HiddenFeatures::default());
        };
        let decision = self.remembered(principal, action, group);
        (decision.group.complete(&context), decision.forbidden_features(&context))
    }

    /// The features of a group on which a statement forbids `action`, which is an action on features.
    pub(crate) fn forbidden_features(
        &self,
        principal: &Principal,
        action: Action,
        group: &Arc<FeatureGroup>,
        context: impl Fn() -> Context,
    ) -> HiddenFeatures {
        self.remembered(principal, action, group).forbidden_features(context)
    }

    /// The text of a statement.
    pub(crate) fn text_of(&self, id: &str) -> Option<String> {
        let id = PolicyId::new(id);
        self.statements.values().flatten().find(|it| *it.policy.id() == id).map(|it| it.policy.to_string())
    }

    fn remembered(&self, principal: &Principal, action: Action, group: &Arc<FeatureGroup>) -> Arc<GroupDecision> {
        let key = (principal.digest, action, group.id);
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
        let (uid, parent) = (resource.uid(), resource.parent());
        let [fixed, remaining] = [false, true].map(|reads_context| {
            let chosen = candidates.iter().filter(|it| it.reads_context == reads_context);
            let chosen = chosen.filter(|it| it.may_apply_to(&uid, parent.as_ref()));
            PolicySet::from_policies(chosen.map(|it| it.policy.clone())).expect("the ids of statements differ")
        });
        if fixed.is_empty() && remaining.is_empty() {
            return PartialDecision { verdict: Verdict::NotPermitted, remaining: None };
        }
        let entities = RequestEntities::new(principal, action, resource, &self.arn_prefix);
        let verdict = evaluate(&fixed, &entities, Context::empty());
        PartialDecision { verdict, remaining: (!remaining.is_empty()).then(|| Box::new((remaining, entities))) }
    }
}

/// Cedar skips a statement that fails, as by an overflow. Here a `forbid` that fails forbids.
fn evaluate(policies: &PolicySet, entities: &RequestEntities, context: Context) -> Verdict {
    let response =
        cedar_policy::Authorizer::new().is_authorized(&entities.request(context), policies, &entities.entities);
    let verdict_of = |id: &PolicyId| match policies.policy(id).map(cedar_policy::Policy::effect) {
        Some(Effect::Permit) => Verdict::Permitted(AsRef::<str>::as_ref(id).into()),
        _ => Verdict::Forbidden(AsRef::<str>::as_ref(id).into()),
    };
    let failed = response.diagnostics().errors().map(|AuthorizationError::PolicyEvaluationError(error)| {
        tracing::warn!(%error, "a statement of a policy cannot be evaluated");
        verdict_of(error.policy_id())
    });
    let failed = failed.filter(|verdict| matches!(verdict, Verdict::Forbidden(_)));
    response.diagnostics().reason().map(verdict_of).chain(failed).max().unwrap_or(Verdict::NotPermitted)
}
