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
    /// The version of the catalog at their last change; 0 if there never was one.
    pub version: u64,
    /// The policies.
    pub by_name: BTreeMap<String, Policy>,
}

impl Policies {
    /// The policies as of a version.
    pub fn new(version: u64, policies: impl IntoIterator<Item = Policy>) -> Self {
        Self { version, by_name: policies.into_iter().map(|policy| (policy.name.clone(), policy)).collect() }
    }

    /// Whether requests are denied by default. Deleting the last policy does not end that.
    pub fn are_enforced(&self) -> bool {
        self.version > 0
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

    pub(crate) fn delete(&mut self, index: u64, name: &str) -> Result<(), Error> {
        self.get(name)?;
        self.by_name.remove(name);
        self.version = index;
        Ok(())
    }
}
