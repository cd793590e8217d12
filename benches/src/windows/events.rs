//! The events and the windows, which are the same for all systems. Each window has a count and a sum.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::SystemTime;

/// The lengths of the windows in seconds, ascending.
pub(super) const WINDOWS: [u64; 5] = [60, 3_600, 86_400, 7 * 86_400, 30 * 86_400];
const EVENTS_PER_ENTITY: u64 = 30;
/// The entity with a million events.
pub(super) const LARGE_ENTITY: u64 = 1 << 40;
/// The number of entities in a read.
pub(super) const READ_BATCH: u64 = 100;
/// The number of reads of a batch that are in flight.
pub(super) const READERS: usize = 8;

/// A payment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Event {
    pub(super) id: u64,
    pub(super) entity: u64,
    /// In Unix seconds.
    pub(super) time: f64,
    pub(super) amount: f64,
}

impl Event {
    pub(super) fn new(id: u64, entity: u64, time: f64) -> Self {
        Self { id, entity, time, amount: (hash(id) % 50_000) as f64 / 100.0 }
    }
}

pub(super) fn hash(number: u64) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(number)
}

/// The time in Unix seconds.
pub(super) fn now() -> f64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64()
}

/// 30 events for each entity, in the order of time.
pub(super) fn history(entities: u64) -> Vec<Event> {
    over_longest_window(0, entities * EVENTS_PER_ENTITY, |id| id % entities)
}

/// The events of [`LARGE_ENTITY`].
pub(super) fn large_history() -> Vec<Event> {
    over_longest_window(LARGE_ENTITY, 1_000_000, |_| LARGE_ENTITY)
}

fn over_longest_window(first_id: u64, count: u64, entity: impl Fn(u64) -> u64) -> Vec<Event> {
    let (now, step) = (now(), WINDOWS[4] as f64 / count as f64);
    (0..count).map(|index| Event::new(first_id + index, entity(index), now - (count - index) as f64 * step)).collect()
}
