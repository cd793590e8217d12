//! The revocations, expiries and last uses of access keys. The keys themselves are in a file, so the catalog and its
//! backups have no secret.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use granary_proto::internal::KeyTime;
use granary_types::{Error, ErrorKind};

/// The most revocations, the most expiries, and the most last uses.
const COUNT_MAX: usize = 10_000;

/// Times in milliseconds since the Unix epoch, by the id of an access key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyStates {
    /// When keys were revoked. No entry is ever removed, because an old key file may come back.
    pub revocations: BTreeMap<String, u64>,
    /// When keys end.
    pub expiries: BTreeMap<String, u64>,
    /// When keys were last used, as far as the processes have recorded it.
    pub uses: BTreeMap<String, u64>,
}

impl KeyStates {
    pub(crate) fn revoke(&mut self, KeyTime { id, at_ms }: &KeyTime) -> Result<(), Error> {
        check_room(&self.revocations, id)?;
        self.revocations.entry(id.clone()).or_insert(*at_ms);
        self.expiries.remove(id);
        Ok(())
    }

    pub(crate) fn expire(&mut self, KeyTime { id, at_ms }: &KeyTime) -> Result<(), Error> {
        if self.revocations.contains_key(id) {
            return Err(Error::invalid(format!("the access key was revoked, which is final: id={id}")));
        }
        if *at_ms == 0 {
            self.expiries.remove(id);
        } else {
            check_room(&self.expiries, id)?;
            self.expiries.insert(id.clone(), *at_ms);
        }
        Ok(())
    }

    /// Keeps the later use of each key. Forgets the oldest uses if there are too many.
    pub fn record_uses(&mut self, uses: &[KeyTime]) {
        for KeyTime { id, at_ms } in uses {
            let last = self.uses.entry(id.clone()).or_default();
            *last = u64::max(*last, *at_ms);
        }
        if self.uses.len() > COUNT_MAX {
            let mut all = Vec::from_iter(std::mem::take(&mut self.uses));
            all.sort_by_key(|(_, at_ms)| Reverse(*at_ms));
            self.uses.extend(all.into_iter().take(COUNT_MAX));
        }
    }

    /// The states of a backup together with those of the new cluster. A key ends as soon as either says so.
    pub(crate) fn merged_with(&self, other: &Self) -> Self {
        let merge = |ours: &BTreeMap<String, u64>, theirs: &BTreeMap<String, u64>, choose: fn(u64, u64) -> u64| {
            let mut merged = ours.clone();
            for (id, at_ms) in theirs {
                merged.entry(id.clone()).and_modify(|own| *own = choose(*own, *at_ms)).or_insert(*at_ms);
            }
            merged
        };
        Self {
            revocations: merge(&self.revocations, &other.revocations, u64::min),
            expiries: merge(&self.expiries, &other.expiries, u64::min),
            uses: merge(&self.uses, &other.uses, u64::max),
        }
    }
}

fn check_room(times: &BTreeMap<String, u64>, id: &str) -> Result<(), Error> {
    if times.len() < COUNT_MAX || times.contains_key(id) {
        return Ok(());
    }
    let message = format!("the catalog holds at most {COUNT_MAX} revocations and as many expiries: edit the key file");
    Err(Error::new(ErrorKind::LimitExceeded, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u64, at_ms: u64) -> KeyTime {
        KeyTime { id: number.to_string(), at_ms }
    }

    #[test]
    fn a_full_catalog_forgets_old_uses_and_no_revocation() {
        let keys: Vec<_> = (0..=COUNT_MAX as u64).map(|number| key(number, number)).collect();
        let mut states = KeyStates::default();
        states.record_uses(&keys);
        states.record_uses(&[key(7, 1)]);
        assert_eq!((states.uses.len(), states.uses.get("0"), states.uses["7"]), (COUNT_MAX, None, 7));
        assert_eq!(keys.iter().position(|key| states.revoke(key).is_err()), Some(COUNT_MAX));
        assert!(states.revoke(&key(0, 5)).is_ok());
        assert_eq!(states.revocations["0"], 0);
    }

    #[test]
    fn a_restore_revives_no_key() -> Result<(), Error> {
        let (mut backup, mut new) = (KeyStates::default(), KeyStates::default());
        backup.revoke(&key(1, 10))?;
        new.revoke(&key(2, 20))?;
        backup.expire(&key(3, 90))?;
        new.expire(&key(3, 30))?;
        let merged = backup.merged_with(&new);
        assert_eq!((merged.revocations.len(), merged.expiries["3"]), (2, 30));
        assert_eq!(merged, new.merged_with(&backup));
        Ok(())
    }
}
