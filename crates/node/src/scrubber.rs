//! The scrubber reads all SSTables of one replica after the other, to find damage in rows that nobody reads.

use std::sync::Arc;
use std::time::Duration;

use granary_runtime::Runtime;

use crate::replica::registry::Replicas;

/// Starts the task of a node, which reaches each replica about once in `interval`.
pub(crate) fn start(runtime: &Runtime, replicas: Arc<Replicas>, interval: Duration) {
    let background = runtime.background();
    runtime.spawn_until_shutdown("scrubber", async move {
        for turn in 0..usize::MAX {
            background.sleep(interval / replicas.all().len().max(1) as u32).await;
            let store = {
                let all = replicas.all();
                turn.checked_rem(all.len()).map(|position| Arc::clone(all[position].store()))
            };
            // Damage fails the store, which logs the error. The supervisor then rebuilds the replica.
            drop(background.blocking(move || store.map(|store| store.scrub())).await);
        }
    });
}
