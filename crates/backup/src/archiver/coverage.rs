//! Tells the compactor which events it may flush: only those that the backup has (BK-1).
//!
//! A table is never rewound. If it had an event that the backup lacks, a restored cluster would train on a value that it
//! does not serve.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use granary_types::StreamId;
use tokio::sync::{Notify, watch};

use crate::Manifest;

/// How far each shard can be restored. Clones share their state. The default covers everything, as without a backup.
#[derive(Debug, Clone, Default)]
pub struct Coverage {
    indexes: watch::Sender<Option<BTreeMap<StreamId, u64>>>,
    pub(super) requested: Arc<Notify>,
}

impl Coverage {
    /// Makes it cover nothing until an archiver reports more, or everything if there is no backup.
    pub fn reset(&self, has_backup: bool) {
        self.indexes.send_replace(has_backup.then(BTreeMap::new));
    }

    /// Whether the backup has the Raft entries of a shard up to `index`.
    pub fn covers(&self, stream: StreamId, index: u64) -> bool {
        self.indexes.borrow().as_ref().is_none_or(|indexes| indexes.get(&stream) >= Some(&index))
    }

    /// Hurries the archiver, and waits for at most `limit` until the backup has these indexes.
    pub async fn wait(&self, wanted: &[(StreamId, u64)], limit: Duration) {
        let mut changes = self.indexes.subscribe();
        let is_covered = || wanted.iter().all(|(stream, index)| self.covers(*stream, *index));
        if !is_covered() {
            self.requested.notify_one();
            let _ =
                tokio::time::timeout(limit, async { while changes.changed().await.is_ok() && !is_covered() {} }).await;
        }
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.indexes.receiver_count() > 0
    }

    pub(super) fn publish(&self, stored: &Manifest) {
        let committed = stored.points().filter(|(_, point)| point.digest.is_some());
        self.indexes.send_replace(Some(committed.map(|(stream, point)| (stream, point.index)).collect()));
    }
}
