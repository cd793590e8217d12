//! A principal: the name and the roles of an authenticated caller.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use granary_proto::internal::HistoryReaders;
use granary_runtime::Runtime;
use granary_types::Error;
use md5::{Digest, Md5};
use ring::digest::{Context, SHA256};

/// The name of the first administrator.
pub const ADMIN: &str = "admin";
/// The name of Granary's own processes.
pub const CLUSTER: &str = "cluster";
/// The name of the principal that may read metrics and nothing else, also while a process has no policies.
pub(crate) const METRICS_SCRAPER: &str = "metrics-scraper";

/// The longest name, in bytes. Each event of the history has one.
const NAME_LEN_MAX: usize = 256;
const ROLE_COUNT_MAX: usize = 1_000;

/// A user, a workload, or one of Granary's processes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Principal {
    name: Arc<str>,
    roles: BTreeSet<String>,
    digest: u128,
}

impl Principal {
    /// # Errors
    /// `Invalid` for a name or role that is empty, has more than 256 bytes or control characters, and for too many roles.
    pub fn new(name: &str, roles: impl IntoIterator<Item = String>) -> Result<Self, Error> {
        let roles: BTreeSet<_> = roles.into_iter().collect();
        if roles.len() > ROLE_COUNT_MAX {
            return Err(Error::invalid(format!("a principal has at most {ROLE_COUNT_MAX} roles")));
        }
        let mut hash = Context::new(&SHA256);
        for name in [name].into_iter().chain(roles.iter().map(String::as_str)) {
            if !(1..=NAME_LEN_MAX).contains(&name.len()) || name.contains(char::is_control) {
                let rule = format!("1 to {NAME_LEN_MAX} bytes and no control characters");
                return Err(Error::invalid(format!("the name of a principal or role must have {rule}")));
            }
            hash.update(name.as_bytes());
            hash.update(b"\0");
        }
        let digest = u128::from_le_bytes(*hash.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes"));
        Ok(Self { name: name.into(), roles, digest })
    }

    /// The name, as in `User::"name"`.
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// A hash of name and roles, by which decisions are remembered.
    pub fn digest(&self) -> u128 {
        self.digest
    }

    /// Its name as that of an IAM role, which SDKs take for their own. A hash keeps a name that IAM would refuse apart from
    /// similar names.
    pub fn iam_role(&self) -> String {
        if is_iam_role_name(&self.name) {
            return self.name.to_string();
        }
        let start: String =
            self.name.chars().take(31).map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
        let hash = Md5::new().chain_update(self.name.len().to_be_bytes()).chain_update(&*self.name).finalize();
        format!("{start}-{:032x}", u128::from_be_bytes(hash.into()))
    }

    pub(crate) fn is_among(&self, readers: &HistoryReaders) -> bool {
        readers.principals.iter().any(|name| **name == *self.name)
            || readers.roles.iter().any(|role| self.roles.contains(role) || *role == self.iam_role())
    }

    /// The names of its roles.
    pub fn roles(&self) -> &BTreeSet<String> {
        &self.roles
    }
}

/// Whether IAM accepts a name for a role.
pub fn is_iam_role_name(name: &str) -> bool {
    (1..=64).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+=,.@_-".contains(&byte))
}

/// A verified credential. A stream keeps it, and checks before each operation that it is still valid.
#[derive(Debug)]
pub(crate) struct Credential {
    pub(crate) principal: Principal,
    /// In milliseconds since the Unix epoch.
    expires_at_ms: Option<u64>,
    /// Shared by all tokens of one signing key.
    revoked: Arc<AtomicBool>,
    /// Set if the credential is an access key.
    pub(crate) key: Option<Arc<KeyStatus>>,
}

impl Credential {
    pub(crate) fn permanent(principal: Principal) -> Arc<Self> {
        Arc::new(Self { principal, expires_at_ms: None, revoked: Arc::default(), key: None })
    }

    pub(crate) fn of_key(principal: Principal, key: Arc<KeyStatus>) -> Arc<Self> {
        Arc::new(Self { principal, expires_at_ms: None, revoked: Arc::default(), key: Some(key) })
    }

    /// The same credential, which ends only if it is revoked, or with its access key.
    pub(crate) fn without_expiry(&self) -> Arc<Self> {
        let (principal, revoked, key) = (self.principal.clone(), Arc::clone(&self.revoked), self.key.clone());
        Arc::new(Self { principal, expires_at_ms: None, revoked, key })
    }

    pub(crate) fn expiring(principal: Principal, expires_at_ms: u64, revoked: Arc<AtomicBool>) -> Arc<Self> {
        Arc::new(Self { principal, expires_at_ms: Some(expires_at_ms), revoked, key: None })
    }

    pub(crate) fn revoke(&self) {
        self.revoked.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_valid(&self, runtime: &Runtime) -> bool {
        !self.revoked.load(Ordering::Relaxed)
            && self.expires_at_ms.is_none_or(|end| runtime.now_millis() < end)
            && self.key.as_ref().is_none_or(|key| key.accept(runtime.now_millis()).is_ok())
    }
}

/// The end and the last use of an access key in this process, which its open streams and running jobs share.
#[derive(Debug)]
pub(crate) struct KeyStatus {
    pub(crate) id: String,
    /// In milliseconds since the Unix epoch, or [`Self::REVOKED`].
    pub(crate) ends_at_ms: AtomicU64,
    /// In whole seconds, so that threads seldom write it; 0 for never.
    pub(crate) last_used_at_s: AtomicU64,
}

impl KeyStatus {
    pub(crate) const REVOKED: u64 = 0;

    pub(crate) fn new(id: &str) -> Arc<Self> {
        Arc::new(Self { id: id.to_owned(), ends_at_ms: AtomicU64::new(u64::MAX), last_used_at_s: AtomicU64::new(0) })
    }

    /// Records a use, or says why the key has ended.
    pub(crate) fn accept(&self, now_ms: u64) -> Result<(), &'static str> {
        match self.ends_at_ms.load(Ordering::Relaxed) {
            Self::REVOKED => return Err("the access key was revoked"),
            end if end <= now_ms => return Err("the access key has expired"),
            _ => {}
        }
        if self.last_used_at_s.load(Ordering::Relaxed) < now_ms / 1_000 {
            self.last_used_at_s.fetch_max(now_ms / 1_000, Ordering::Relaxed);
        }
        Ok(())
    }
}
