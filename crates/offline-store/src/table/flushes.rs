//! Follows the commits of flushes without loading their files.
//!
//! delta-rs goes through all files of a table to load one more commit. A compactor needs only the transactions, so its
//! handle stays at the loaded version and remembers the last flush after it, until something else is committed.

use std::sync::Arc;

use deltalake_core::kernel::Action;
use deltalake_core::logstore::get_actions;
use futures::future::BoxFuture;

use crate::log_names::LogFileKind;
use crate::table::ancestors::is_own;
use crate::table::log::LogFile;
use crate::table::transactions::{ERASURE_TRANSACTION, Transactions};
use crate::{Error, OfflineTable};

/// A handle that is further behind loads the table.
const FOLLOWED_COMMITS_MAX: usize = 3;

impl OfflineTable {
    /// As [`Self::refresh`], but only the offsets are sure to be those of the newest version. Its cost does not depend
    /// on the number of files.
    ///
    /// # Errors
    /// Those of [`Self::refresh`].
    pub fn follow_flushes(&mut self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            // Iceberg's metadata lists the files of each version.
            if self.group.is_iceberg() {
                return self.refresh().await;
            }
            self.check_owner()?;
            for _ in 0..FOLLOWED_COMMITS_MAX {
                let later = self.later_log_files().await?;
                let Some(next) = later.iter().min_by_key(|file| (file.version, file.kind != LogFileKind::Commit))
                else {
                    return Ok(());
                };
                let Some(transactions) = self.read_flush(next).await? else { return self.load_later(later).await };
                (self.last_commit, self.last_flush) = (Some(next.clone()), Some(Arc::new(transactions)));
                if later.len() == 1 {
                    return Ok(());
                }
            }
            self.refresh().await
        })
    }

    /// The transactions of the newest version that this handle has followed.
    pub(super) async fn followed_transactions(&self) -> Result<Arc<Transactions>, Error> {
        match &self.last_flush {
            Some(transactions) => Ok(Arc::clone(transactions)),
            None => self.transactions().await,
        }
    }

    /// That version.
    pub(super) fn followed_version(&self) -> u64 {
        self.last_flush.as_ref().map_or(self.version(), |transactions| transactions.table_version)
    }

    /// The transactions after a file of the log, if it is the next commit, and one of Granary that only adds files.
    async fn read_flush(&self, file: &LogFile) -> Result<Option<Transactions>, Error> {
        if !file.is_commit_of(self.followed_version() + 1) {
            return Ok(None);
        }
        let mut transactions = Transactions::clone(&*self.followed_transactions().await?);
        let Some(commit) = self.delta.log_store().read_commit_entry(file.version).await? else { return Ok(None) };
        let actions = get_actions(file.version, &commit)?;
        let is_own = is_own(&actions);
        for action in actions {
            match action {
                Action::Txn(transaction) if transaction.app_id != ERASURE_TRANSACTION => {
                    transactions.by_application.insert(transaction.app_id, transaction.version);
                }
                Action::Add(_) | Action::CommitInfo(_) => {}
                _ => return Ok(None),
            }
        }
        Ok(is_own.then_some(Transactions { table_version: file.version, ..transactions }))
    }
}
