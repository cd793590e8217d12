//! The access policies of a cluster, as texts. `granary-policies` parses and evaluates them.

use std::collections::BTreeMap;

use granary_proto::v1::Policy;
use granary_types::feature_group::check_name;
use granary_types::names::check_no_other_case;
use granary_types::{Error, ErrorKind, suggest};
use prost::Message;

/// The longest text of a policy, in bytes.
pub const POLICY_BYTES_MAX: usize = 256 << 10;
/// The size of all policies together, in bytes.
const TOTAL_BYTES_MAX: usize = 4 << 20;

/// All policies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Policies {
    /// The version of the catalog at their last change, or at the creation of the cluster. 0 while the cluster
    /// [awaits inherited policies](crate::CatalogView::awaits_inherited_policies).
    pub version: u64,
    /// The policies.
    pub by_name: BTreeMap<String, Policy>,
}

impl Policies {
    /// The policies as of a version.
    pub fn new(version: u64, policies: impl IntoIterator<Item = Policy>) -> Self {
        Self { version, by_name: policies.into_iter().map(|policy| (policy.name.clone(), policy)).collect() }
    }

    /// The policy called `name`.
    ///
    /// # Errors
    /// `NotFound`.
    pub fn get(&self, name: &str) -> Result<&Policy, Error> {
        self.by_name.get(name).ok_or_else(|| {
            let existing = suggest::existing_names(name, self.by_name.keys().map(String::as_str));
            Error::new(ErrorKind::NotFound, format!("policy {name:?} does not exist; {existing}"))
        })
    }

    pub(crate) fn put(&mut self, index: u64, policy: &Policy) -> Result<(), Error> {
        check_name("policy", &policy.name)?;
        check_no_other_case("policy", &policy.name, self.by_name.keys())?;
        let others = self.by_name.values().filter(|other| other.name != policy.name);
        if others.chain([policy]).map(Message::encoded_len).sum::<usize>() > TOTAL_BYTES_MAX {
            let message = format!("all policies together have at most {TOTAL_BYTES_MAX} bytes");
            return Err(Error::new(ErrorKind::LimitExceeded, message));
        }
        self.by_name.insert(policy.name.clone(), policy.clone());
        self.version = index;
        Ok(())
    }

    pub(crate) fn inherit(&mut self, index: u64, policies: &[Policy]) {
        if self.version == 0 {
            *self = Self::new(index, policies.iter().cloned());
        }
    }

    pub(crate) fn delete(&mut self, index: u64, name: &str) -> Result<(), Error> {
        self.get(name)?;
        self.by_name.remove(name);
        self.version = index;
        Ok(())
    }
}
