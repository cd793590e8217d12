//! Counts the bytes that each principal holds of the memory pool, or of the space for temporary files.

use std::collections::HashMap;
use std::sync::Arc;

use granary_auth::Caller;
use parking_lot::Mutex;

/// The name of a principal. `None` stands for the queries and files of jobs, Granary's own work and callers without
/// authentication.
type Owner = Option<Arc<str>>;

/// The counter of one owner. Clones share the counters of all owners.
#[derive(Debug, Clone, Default)]
pub(crate) struct HeldBytes {
    /// Has no entries with 0.
    by_owner: Arc<Mutex<HashMap<Owner, u64>>>,
    owner: Owner,
}

/// What is held after an addition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Held {
    pub(crate) own_bytes: u64,
    pub(crate) total_bytes: u64,
    pub(crate) owners: u64,
}

impl HeldBytes {
    pub(crate) fn of(&self, caller: &Caller) -> Self {
        Self { by_owner: Arc::clone(&self.by_owner), owner: caller.principal().map(|it| Arc::clone(it.name())) }
    }

    pub(crate) fn is_of_principal(&self) -> bool {
        self.owner.is_some()
    }

    pub(crate) fn holds_any(&self) -> bool {
        self.by_owner.lock().contains_key(&self.owner)
    }

    /// The bytes of all owners.
    pub(crate) fn total_bytes(&self) -> u64 {
        self.by_owner.lock().values().sum()
    }

    pub(crate) fn add(&self, bytes: u64) {
        self.add_if(bytes, |_| true);
    }

    /// Adds `bytes` if the outcome is allowed, and returns whether it is.
    pub(crate) fn add_if(&self, bytes: u64, is_allowed: impl FnOnce(Held) -> bool) -> bool {
        let mut by_owner = self.by_owner.lock();
        let before = by_owner.get(&self.owner).copied().unwrap_or(0);
        let is_allowed = is_allowed(Held {
            own_bytes: before.saturating_add(bytes),
            total_bytes: by_owner.values().sum::<u64>().saturating_add(bytes),
            owners: by_owner.len() as u64 + u64::from(before == 0),
        });
        if is_allowed && bytes > 0 {
            by_owner.insert(self.owner.clone(), before + bytes);
        }
        is_allowed
    }

    pub(crate) fn release(&self, bytes: u64) {
        let mut by_owner = self.by_owner.lock();
        match by_owner.get_mut(&self.owner) {
            Some(held) if *held > bytes => *held -= bytes,
            _ => {
                by_owner.remove(&self.owner);
            }
        }
    }
}
