//! A bounded queue of tables that wait for a background task. It holds only the newest handle of each table.

use std::collections::BTreeMap;

use granary_offline_store::OfflineTable;
use granary_types::FeatureGroupId;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The queue, for one consumer.
#[derive(Debug)]
pub(crate) struct TableQueue {
    tables: Mutex<BTreeMap<FeatureGroupId, OfflineTable>>,
    tables_max: usize,
    was_pushed: Notify,
}

impl TableQueue {
    pub(crate) fn new(tables_max: usize) -> Self {
        Self { tables: Mutex::default(), tables_max, was_pushed: Notify::new() }
    }

    /// Queues a table, unless the queue is full. Returns the number of tables that wait.
    pub(crate) fn push(&self, table: &OfflineTable) -> usize {
        let mut tables = self.tables.lock();
        if tables.len() < self.tables_max || tables.contains_key(&table.group().id) {
            tables.insert(table.group().id, table.clone());
            self.was_pushed.notify_one();
        }
        tables.len()
    }

    /// Waits until tables were queued, and takes all of them.
    pub(crate) async fn take_all(&self) -> Vec<OfflineTable> {
        self.was_pushed.notified().await;
        std::mem::take(&mut *self.tables.lock()).into_values().collect()
    }
}
