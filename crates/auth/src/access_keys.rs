//! Access keys, and the text file that lists them.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use granary_catalog::KeyStates;
use granary_types::Error;
use granary_types::names::check_one_case;
use ring::rand::{SystemRandom, generate};
use subtle::ConstantTimeEq;

use crate::policy_engine::time_text;
use crate::principal::{CLUSTER, Credential, KeyStatus, Principal};

/// The beginning of the optional last field of a line.
const EXPIRES: &str = "expires=";
/// The end of the year 9999, after which RFC 3339 has no times.
const EXPIRY_MS_MAX: u64 = 253_402_300_799_999;

/// An id and a secret that prove who a caller is.
#[derive(Clone)]
pub struct AccessKey {
    /// The id, which is not secret.
    pub id: String,
    /// The secret.
    pub secret: String,
    pub(crate) credential: Arc<Credential>,
    pub(crate) status: Arc<KeyStatus>,
    /// The expiry in the key file.
    file_expiry_ms: Option<u64>,
}

impl AccessKey {
    /// Creates a key with a random id, and a secret of 160 random bits.
    ///
    /// # Errors
    /// `Invalid` for a name that a key cannot have.
    pub fn generate(principal: &str, roles: &[String]) -> Result<Self, Error> {
        let random: [u8; 29] = generate(&SystemRandom::new()).expect("the system has random numbers").expose();
        let digits = random.map(|byte| format!("{byte:02x}")).concat();
        let (secret, id) = digits.split_at(40);
        Self::new(&format!("GK{}", id.to_uppercase()), secret, principal, roles.iter().map(String::as_str).collect())
    }

    fn new(id: &str, secret: &str, principal: &str, roles: Vec<&str>) -> Result<Self, Error> {
        let consists_of =
            |text: &str, signs: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || signs.contains(c));
        if !(3..=128).contains(&id.len()) || !consists_of(id, "_") {
            return Err(Error::invalid("an access key id is 3 to 128 letters, digits and underscores"));
        }
        // Names from tokens and certificates have a colon, so they never equal these.
        if !roles.iter().chain([&principal]).all(|name| consists_of(name, "+=.@_-")) {
            return Err(Error::invalid(
                "the names of a key's principal and roles consist of letters, digits and +=.@_-",
            ));
        }
        if roles.iter().chain([&principal]).any(|name| name.starts_with(EXPIRES)) {
            return Err(Error::invalid("expires= is the last field of a key, and no name can begin like that"));
        }
        let principal = Principal::new(principal, roles.into_iter().map(str::to_owned))?;
        let status = KeyStatus::new(id);
        let credential = Credential::of_key(principal, Arc::clone(&status));
        Ok(Self { id: id.to_owned(), secret: secret.to_owned(), credential, status, file_expiry_ms: None })
    }

    fn parse(line: &str) -> Result<Self, Error> {
        let mut fields: Vec<_> = line.split_whitespace().collect();
        let expiry = fields.iter().skip(2).copied().next_back().and_then(|last| last.strip_prefix(EXPIRES));
        fields.truncate(fields.len() - usize::from(expiry.is_some()));
        let key = match fields[..] {
            [id, secret] => Self::new(id, secret, id, Vec::new()),
            [id, secret, principal] => Self::new(id, secret, principal, Vec::new()),
            [id, secret, principal, roles] => Self::new(id, secret, principal, roles.split(',').collect()),
            _ => Err(Error::invalid("expected ID SECRET [PRINCIPAL [ROLE,ROLE…]] [expires=TIME]")),
        }?;
        let Some(expiry) = expiry else { return Ok(key) };
        let time = chrono::DateTime::parse_from_rfc3339(expiry)
            .map_err(|_| Error::invalid("expected an expiry such as expires=2030-01-31T00:00:00Z"))?;
        key.with_expiry(Some(time.timestamp_millis().max(1).cast_unsigned()))
    }

    /// The same key with an expiry in its line, in milliseconds since the Unix epoch.
    ///
    /// # Errors
    /// As [`Self::check_expiry`].
    pub fn with_expiry(self, at_ms: Option<u64>) -> Result<Self, Error> {
        if at_ms.is_some() {
            self.check_expiry(at_ms)?;
        }
        Ok(Self { file_expiry_ms: at_ms, ..self })
    }

    /// Checks that the key can be revoked, or can expire.
    ///
    /// # Errors
    /// `Invalid` for a key of Granary's processes, which could not even read the catalog afterwards.
    pub fn check_may_end(&self) -> Result<(), Error> {
        if self.is_of_cluster() {
            return Err(Error::invalid("a key of `cluster` cannot expire or be revoked: rotate it in the key file"));
        }
        Ok(())
    }

    /// Checks that an expiry would take effect, where `None` is never.
    ///
    /// # Errors
    /// As [`Self::check_may_end`]; `Invalid` for a time after the expiry in the key file, or after the year 9999.
    pub fn check_expiry(&self, at_ms: Option<u64>) -> Result<(), Error> {
        self.check_may_end()?;
        if at_ms > Some(EXPIRY_MS_MAX) {
            return Err(Error::invalid("an expiry must be before the year 10000"));
        }
        match self.file_expiry_ms.filter(|end| *end < at_ms.unwrap_or(u64::MAX)) {
            Some(end) => Err(Error::invalid(format!("the key file ends the key earlier: {EXPIRES}{}", time_text(end)))),
            None => Ok(()),
        }
    }

    /// Whether the key is of Granary's own processes.
    pub fn is_of_cluster(&self) -> bool {
        &**self.principal().name() == CLUSTER
    }

    /// When the key was revoked.
    pub fn revoked_at_ms(&self, states: &KeyStates) -> Option<u64> {
        states.revocations.get(&self.id).copied().filter(|_| !self.is_of_cluster())
    }

    /// The earlier of the expiries in the key file and in the catalog.
    pub fn expires_at_ms(&self, states: &KeyStates) -> Option<u64> {
        let in_catalog = states.expiries.get(&self.id).copied().filter(|_| !self.is_of_cluster());
        in_catalog.into_iter().chain(self.file_expiry_ms).min()
    }

    /// Whether the key was revoked or has expired.
    pub(crate) fn has_ended(&self, now_ms: u64) -> bool {
        self.status.ends_at_ms.load(Ordering::Relaxed) <= now_ms
    }

    /// When this process has last accepted the key, rounded down to a second; 0 for never.
    pub fn last_used_at_ms(&self) -> u64 {
        self.status.last_used_at_s.load(Ordering::Relaxed) * 1_000
    }

    /// The principal that has this key.
    pub fn principal(&self) -> &Principal {
        &self.credential.principal
    }

    /// The key's line in the file, with its line break.
    pub fn to_line(&self) -> String {
        let roles: Vec<_> = self.principal().roles().iter().map(String::as_str).collect();
        let line = format!("{} {} {} {}", self.id, self.secret, self.principal().name(), roles.join(","));
        let expiry = self.file_expiry_ms.map(|end| format!(" {EXPIRES}{}", time_text(end))).unwrap_or_default();
        format!("{}{expiry}\n", line.trim_end())
    }
}

impl fmt::Debug for AccessKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AccessKey").field("id", &self.id).finish_non_exhaustive()
    }
}

/// The access keys that a process accepts.
#[derive(Debug, Default)]
pub struct AccessKeys {
    by_id: HashMap<String, AccessKey, ahash::RandomState>,
    /// The id of the first key of the principal [`CLUSTER`].
    cluster_key: Option<String>,
}

impl AccessKeys {
    /// The most keys in a file.
    pub const COUNT_MAX: usize = 10_000;

    /// Parses one key per line. Empty lines and lines that begin with `#` are ignored.
    ///
    /// # Errors
    /// `Invalid`, with the number of the line and never its text; also for principals or roles whose names differ only
    /// in case.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let mut keys = Self::default();
        for (line, number) in text.lines().map(str::trim).zip(1..) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let added = AccessKey::parse(line).and_then(|key| keys.add(key));
            added.map_err(|error| Error::invalid(format!("line {number} of the access keys: {error}")))?;
        }
        let principals = || keys.by_id.values().map(AccessKey::principal);
        check_one_case("principals", principals().map(|principal| &**principal.name()))?;
        check_one_case("roles", principals().flat_map(|principal| principal.roles().iter().map(String::as_str)))?;
        // A file is empty for a moment while an editor writes it.
        if keys.by_id.is_empty() { Err(Error::invalid("there are no access keys")) } else { Ok(keys) }
    }

    pub(crate) fn add(&mut self, key: AccessKey) -> Result<(), Error> {
        if self.by_id.len() >= Self::COUNT_MAX {
            return Err(Error::invalid(format!("there may be at most {} access keys", Self::COUNT_MAX)));
        }
        if self.by_id.contains_key(&key.id) {
            return Err(Error::invalid("this access key id is listed twice"));
        }
        if key.is_of_cluster() {
            self.cluster_key.get_or_insert_with(|| key.id.clone());
        }
        self.by_id.insert(key.id.clone(), key);
        Ok(())
    }

    pub(crate) fn remove_cluster_keys(&mut self) {
        self.by_id.retain(|_, key| !key.is_of_cluster());
    }

    /// All keys, in no order, including those that have ended.
    pub fn all(&self) -> impl Iterator<Item = &AccessKey> {
        self.by_id.values()
    }

    /// Sets the end of each key.
    pub(crate) fn apply(&self, states: &KeyStates) {
        for key in self.all() {
            let end = key.revoked_at_ms(states).map(|_| KeyStatus::REVOKED).or(key.expires_at_ms(states));
            key.status.ends_at_ms.store(end.unwrap_or(u64::MAX), Ordering::Relaxed);
        }
    }

    /// The key with this id.
    pub fn get(&self, id: &str) -> Option<&AccessKey> {
        self.by_id.get(id)
    }

    /// The key that Granary's processes send to each other.
    pub fn cluster_key(&self) -> Option<&AccessKey> {
        self.get(self.cluster_key.as_ref()?)
    }

    /// The key with this id, or else a key that stands for all keys of this principal: one that has not ended, if there is one.
    ///
    /// # Errors
    /// `Invalid` if the principal's keys have different roles.
    pub fn find(&self, name: &str, now_ms: u64) -> Result<Option<&AccessKey>, Error> {
        if let Some(key) = self.get(name) {
            return Ok(Some(key));
        }
        let mut keys: Vec<_> = self.all().filter(|key| &**key.principal().name() == name).collect();
        keys.sort_by_key(|key| (key.has_ended(now_ms), &key.id));
        let active: Vec<_> = keys.iter().filter(|key| !key.has_ended(now_ms)).collect();
        if active.iter().any(|key| key.principal() != active[0].principal()) {
            let ids: Vec<_> = active.iter().map(|key| key.id.as_str()).collect();
            let ids = ids.join(",");
            return Err(Error::invalid(format!(
                "the keys of {name:?} have different roles, so name one key: ids={ids}"
            )));
        }
        Ok(keys.first().copied())
    }

    /// Verifies the value after `Basic` (RFC 7617).
    pub(crate) fn verify_basic(&self, encoded: &str) -> Option<&AccessKey> {
        // Arrow's Go client, and so ADBC, leaves out the padding.
        let decoded = String::from_utf8(STANDARD_NO_PAD.decode(encoded.trim_end_matches('=')).ok()?).ok()?;
        let (id, secret) = decoded.split_once(':')?;
        self.get(id).filter(|key| key.secret.as_bytes().ct_eq(secret.as_bytes()).into())
    }

    /// Takes over the credentials of keys that are unchanged since `previous`, and revokes the others.
    pub(crate) fn replace(&mut self, previous: &Self) {
        for old in previous.by_id.values() {
            match self.by_id.get_mut(&old.id) {
                Some(new) if new.secret == old.secret && new.principal() == old.principal() => {
                    *new = AccessKey { file_expiry_ms: new.file_expiry_ms, ..old.clone() };
                }
                _ => old.credential.revoke(),
            }
        }
    }
}
