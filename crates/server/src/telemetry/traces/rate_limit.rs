//! A rate limit with fixed windows, for each key and for all keys together.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The limit. It remembers at most `total_max` keys.
#[derive(Debug)]
pub(super) struct RateLimit<K> {
    length: Duration,
    per_key_max: u32,
    total_max: u32,
    window: Mutex<Option<Window<K>>>,
}

#[derive(Debug)]
struct Window<K> {
    ends: Instant,
    total: u32,
    by_key: HashMap<K, u32>,
}

impl<K: Eq + Hash> RateLimit<K> {
    pub(super) fn new(length: Duration, per_key_max: u32, total_max: u32) -> Self {
        Self { length, per_key_max, total_max, window: Mutex::new(None) }
    }

    /// Counts an event, unless the event exceeds a limit.
    pub(super) fn admit(&self, key: K, now: Instant) -> bool {
        let mut window = self.window.lock();
        window.take_if(|window| window.ends <= now);
        let window = window.get_or_insert_with(|| Window { ends: now + self.length, total: 0, by_key: HashMap::new() });
        if window.total >= self.total_max || window.by_key.get(&key).copied().unwrap_or(0) >= self.per_key_max {
            return false;
        }
        window.total += 1;
        *window.by_key.entry(key).or_default() += 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_at_its_limit_leaves_room_for_other_keys() {
        let (second, now) = (Duration::from_secs(1), Instant::now());
        let limit = RateLimit::new(second, 2, 3);
        assert_eq!(['a', 'a', 'a', 'b', 'c'].map(|key| limit.admit(key, now)), [true, true, false, true, false]);
        assert!(limit.admit('a', now + second));
    }
}
