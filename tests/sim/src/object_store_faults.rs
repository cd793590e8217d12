//! The faults of the simulated object store: it rejects some requests, and completes some puts but returns an error.
//!
//! Whether a request fails depends on the seed, its path and the number of earlier requests for that path. It does not
//! depend on the order in which a library's threads send requests, so the same seed always gives the same history.

use std::collections::BTreeMap;
use std::sync::Arc;

use granary_test_object_store::{Fault, FaultyStore, Request};
use parking_lot::Mutex;

use crate::rng::Rng;

/// How often requests fail.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ErrorRates {
    /// Requests that are rejected.
    pub(crate) refused_per_mille: u64,
    /// Puts that are completed but return an error.
    pub(crate) lost_responses_per_mille: u64,
}

/// A store whose requests fail at the current `rates`.
pub(crate) fn faulty_store(rng: Rng, rates: Arc<Mutex<ErrorRates>>) -> FaultyStore {
    let (store, mut asked) = (FaultyStore::default(), BTreeMap::<String, u64>::new());
    store.add_rule(move |request, path| {
        let mut happens = |what: &str, per_mille: u64| {
            let asked = asked.entry(format!("{what} {path}")).or_default();
            *asked += 1;
            rng.fork(&format!("{what} {path} {asked}")).per_mille(per_mille)
        };
        let rates = *rates.lock();
        match request {
            Request::Get => happens("get", rates.refused_per_mille).then_some(Fault::LoseRequest),
            Request::Put if happens("put", rates.refused_per_mille) => Some(Fault::LoseRequest),
            Request::Put => happens("unanswered", rates.lost_responses_per_mille).then_some(Fault::LoseResponse),
            Request::List | Request::Delete => None,
        }
    });
    store
}
