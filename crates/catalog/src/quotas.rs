//! The quotas of a cluster. `granary-quotas` enforces them.
//!
//! Like a policy, a quota belongs to a name. So nobody escapes a quota by creating a feature group again.

use std::collections::BTreeMap;

use granary_proto::v1::{DeleteQuotaRequest, Quota, QuotaScope};
use granary_types::{Error, ErrorKind};

const QUOTA_COUNT_MAX: usize = 2_000;
const NAME_BYTES_MAX: usize = 256;
/// The principal whose quota applies to each principal without a quota.
const DEFAULT_PRINCIPAL: &str = "*";

/// All quotas.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Quotas(BTreeMap<(i32, String), Quota>);

impl Quotas {
    pub(crate) fn new(quotas: impl IntoIterator<Item = Quota>) -> Self {
        Self(quotas.into_iter().map(|quota| ((quota.scope, quota.name.clone()), quota)).collect())
    }

    /// The quotas, sorted by scope and name.
    pub fn all(&self) -> impl Iterator<Item = &Quota> {
        self.0.values()
    }

    /// The quota that was set for this name.
    pub fn get(&self, scope: QuotaScope, name: &str) -> Option<&Quota> {
        self.0.get(&(scope.into(), name.to_owned()))
    }

    /// The quota that applies to a principal: its own quota, or else the default quota.
    pub fn of_principal(&self, name: &str) -> Option<&Quota> {
        self.get(QuotaScope::Principal, name).or_else(|| self.get(QuotaScope::Principal, DEFAULT_PRINCIPAL))
    }

    /// Checks the scope and the name of a quota.
    ///
    /// # Errors
    /// `Invalid`.
    pub fn check_owner(scope: i32, name: &str) -> Result<(), Error> {
        QuotaScope::try_from(scope).map_err(|_| Error::invalid(format!("unknown scope of a quota: scope={scope}")))?;
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || name.contains(char::is_control) {
            let rule = format!("1 to {NAME_BYTES_MAX} bytes and no control characters");
            return Err(Error::invalid(format!("the name in a quota must have {rule}")));
        }
        Ok(())
    }

    pub(crate) fn set(&mut self, quota: &Quota) -> Result<(), Error> {
        Self::check_owner(quota.scope, &quota.name)?;
        if quota.limits().contains(&Some(0)) {
            return Err(Error::invalid("a limit is at least 1: leave the limit out, or forbid the action by a policy"));
        }
        let key = (quota.scope, quota.name.clone());
        if self.0.len() >= QUOTA_COUNT_MAX && !self.0.contains_key(&key) {
            return Err(Error::new(
                ErrorKind::LimitExceeded,
                format!("a cluster has at most {QUOTA_COUNT_MAX} quotas"),
            ));
        }
        self.0.insert(key, quota.clone());
        Ok(())
    }

    pub(crate) fn delete(&mut self, request: &DeleteQuotaRequest) -> Result<(), Error> {
        let missing = || Error::new(ErrorKind::NotFound, request.scope().describe(&request.name) + " has no quota");
        self.0.remove(&(request.scope, request.name.clone())).map(drop).ok_or_else(missing)
    }
}
