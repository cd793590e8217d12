//! Protected features: the features of a group that a statement forbids a caller to read or to write.

use std::sync::Arc;

use granary_types::{Error, FeatureGroup, FeatureOrdinal};

use super::{Caller, Decision};
use crate::action::Action;
use crate::decision::{HiddenFeatures, Verdict};
use crate::operation::FeatureRule;
use crate::principal::METRICS_SCRAPER;
use crate::resource::Resource;

/// The protected features of a group, for one caller. They do not depend on the caller's permissions on the group.
#[derive(Debug)]
pub struct ProtectedFeatures<'a> {
    caller: &'a Caller,
    group: &'a FeatureGroup,
    hidden: HiddenFeatures,
    unwritable: HiddenFeatures,
}

impl Caller {
    /// The features of a group on which a statement forbids this caller `ReadFeature` or `WriteFeature`. The features of a view
    /// that are computed from a hidden feature may be neither read nor written.
    ///
    /// # Errors
    /// `Unavailable` before the policies are loaded.
    pub fn protected_features<'a>(&'a self, group: &'a Arc<FeatureGroup>) -> Result<ProtectedFeatures<'a>, Error> {
        let [mut hidden, mut unwritable] = <[HiddenFeatures; 2]>::default();
        if let (Some(caller), Some(principal)) = (&self.0, self.principal())
            && !self.is_unrestricted()
        {
            let (policies, context) = (caller.authorizer.current()?, caller.context());
            if policies.may_forbid_features() {
                hidden = policies.forbidden_features(principal, Action::ReadFeature, group, context);
                unwritable = policies.forbidden_features(principal, Action::WriteFeature, group, context);
                let hidden_in = |input| {
                    let input = caller.authorizer.catalog.get()?.borrow().group_by_id(input).cloned()?;
                    Some(policies.forbidden_features(principal, Action::ReadFeature, &input, context))
                };
                // The catalog has every input of a live view. Nobody but an administrator reads a view whose input was dropped.
                let inherited = HiddenFeatures::of_view(group, |input| hidden_in(input).unwrap_or_default());
                hidden.extend(&inherited);
                unwritable.extend(&inherited);
            }
        }
        Ok(ProtectedFeatures { caller: self, group, hidden, unwritable })
    }

    /// Whether a statement hides a feature of the group with this name. True if the group or the policies are not known.
    pub fn has_hidden_features(&self, group: &str) -> bool {
        let has_some = || {
            let group = Arc::clone(self.0.as_ref()?.authorizer.catalog.get()?.borrow().group(group)?);
            Some(!self.protected_features(&group).ok()?.hidden.is_empty())
        };
        let is_scraper = self.principal().is_some_and(|it| &**it.name() == METRICS_SCRAPER);
        !self.is_unrestricted() && !is_scraper && has_some() != Some(false)
    }

    /// Checks the rights on features for an operation that removes whole records, at once or later.
    ///
    /// # Errors
    /// `Forbidden` unless the caller may write every feature.
    pub fn authorize_removal(&self, group: &Arc<FeatureGroup>) -> Result<(), Error> {
        self.authorize_all_features(FeatureRule::Removal, group)
    }

    pub(super) fn authorize_all_features(&self, rule: FeatureRule, group: &Arc<FeatureGroup>) -> Result<(), Error> {
        if rule == FeatureRule::Named {
            return Ok(());
        }
        let protected = self.protected_features(group)?;
        let all = protected.ordinals();
        match rule {
            FeatureRule::Removal => protected.check_writable(all, "this operation removes the values of every feature"),
            _ => protected.check_unprotected(all, "this operation writes every feature, unless it is a merge"),
        }
    }
}

impl ProtectedFeatures<'_> {
    /// Whether no feature is protected.
    pub fn is_empty(&self) -> bool {
        self.hidden.is_empty() && self.unwritable.is_empty()
    }

    /// The protected features that the group has not dropped, in ascending order.
    pub fn ordinals(&self) -> Vec<FeatureOrdinal> {
        let mut ordinals: Vec<_> = self.hidden.ordinals().chain(self.unwritable.ordinals()).collect();
        ordinals.retain(|it| self.group.schema.by_ordinal(*it).is_some());
        ordinals.sort_unstable();
        ordinals.dedup();
        ordinals
    }

    /// The id of the statement that forbids writing a feature.
    pub fn write_forbidden_by(&self, feature: FeatureOrdinal) -> Option<&Arc<str>> {
        self.unwritable.forbidden_by(feature)
    }

    /// Checks that the caller may write some features. `hint` ends the message of a refusal.
    ///
    /// # Errors
    /// `Forbidden` for the first feature that the caller may not write.
    pub fn check_writable(&self, features: impl IntoIterator<Item = FeatureOrdinal>, hint: &str) -> Result<(), Error> {
        features.into_iter().try_for_each(|feature| self.check(Action::WriteFeature, feature, hint))
    }

    /// Checks that the caller may read and write some features. `hint` ends the message of a refusal.
    ///
    /// # Errors
    /// `Forbidden` for the first feature that is protected.
    pub fn check_unprotected(
        &self,
        features: impl IntoIterator<Item = FeatureOrdinal>,
        hint: &str,
    ) -> Result<(), Error> {
        features.into_iter().try_for_each(|feature| {
            self.check(Action::ReadFeature, feature, hint)?;
            self.check(Action::WriteFeature, feature, hint)
        })
    }

    /// Checks that a change of the group, after which `changed` are protected, lifts no restriction.
    ///
    /// # Errors
    /// `Forbidden` for the first feature that the change would open to the caller.
    pub fn check_stay_protected(&self, changed: &ProtectedFeatures<'_>) -> Result<(), Error> {
        for action in [Action::ReadFeature, Action::WriteFeature] {
            for feature in self.forbidden(action).ordinals().filter(|it| !changed.forbidden(action).contains(*it)) {
                self.check(action, feature, "this change would lift the restriction")?;
            }
        }
        Ok(())
    }

    fn forbidden(&self, action: Action) -> &HiddenFeatures {
        if action == Action::ReadFeature { &self.hidden } else { &self.unwritable }
    }

    fn check(&self, action: Action, ordinal: FeatureOrdinal, hint: &str) -> Result<(), Error> {
        let Some(id) = self.forbidden(action).forbidden_by(ordinal) else { return Ok(()) };
        let feature = self.group.schema.all_features_ever().find(|it| it.ordinal == ordinal);
        let resource = Resource::Feature(self.group, feature.expect("the decision was made for this group"));
        let reason = Decision::ByPolicies(Verdict::Forbidden(Arc::clone(id))).reason();
        Err(self.caller.refuse_by(Some(id), action, resource, &format!("{reason}; {hint}")))
    }
}
