//! Granary is the only writer of a table's log. A commit of another program stops the table until it is taken back
//! (`docs/internals/adr/0066-only-writer.md`).
//!
//! Granary never commits on top of such a commit, so they are always the end of the log.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use deltalake_core::DeltaTableError;
use deltalake_core::kernel::transaction::CommitData;
use deltalake_core::kernel::{Action, Add, LogicalFileView, Remove};
use deltalake_core::logstore::CommitOrBytes;
use deltalake_core::protocol::DeltaOperation;
use futures::future::BoxFuture;
use granary_types::FeatureGroup;

use crate::{Error, OfflineTable, Warehouse};

/// The commits of other programs at the end of a table's log.
#[derive(Debug)]
pub struct ForeignCommits {
    /// The last version that Granary has committed.
    pub(super) own: OfflineTable,
    newest: OfflineTable,
}

impl Warehouse {
    /// The commits that have stopped a group's table, if there are any.
    ///
    /// # Errors
    /// Those of [`Self::table`].
    pub fn foreign_commits<'a>(
        &'a self,
        group: &'a FeatureGroup,
    ) -> BoxFuture<'a, Result<Option<ForeignCommits>, Error>> {
        Box::pin(async move {
            let newest = match OfflineTable::read_existing(group, self.log_store(group)?, self).await? {
                Some(newest) if !newest.is_own_commit().await? => newest,
                _ => return Ok(None),
            };
            let own = newest.load_version(newest.last_own_version().await?).await?;
            own.check_owner()?;
            Ok(Some(ForeignCommits { own, newest }))
        })
    }
}

impl ForeignCommits {
    /// Their versions.
    pub fn versions(&self) -> RangeInclusive<u64> {
        self.own.version() + 1..=self.newest.version()
    }

    /// Commits the files, columns and properties of Granary's last version again. Deletes nothing.
    ///
    /// # Errors
    /// [`Error::Table`], also if another commit comes first.
    pub fn take_back(self) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async move {
            let (own, newest) = (self.own.delta.snapshot()?, self.newest.delta.snapshot()?);
            let mut actions = self.file_actions()?;
            if own.metadata() != newest.metadata() {
                actions.push(Action::Metadata(own.metadata().clone()));
            }
            if own.protocol() != newest.protocol() {
                actions.push(Action::Protocol(own.protocol().clone()));
            }
            actions.extend(self.newest.checksum_actions(&*self.newest.transactions().await?, false));
            let operation = DeltaOperation::Restore { version: Some(self.own.version()), datetime: None };
            let commit = CommitData::new(actions, operation, Default::default(), Vec::new());
            // Without delta-rs's checks, because the other program's properties may forbid a removal.
            let (log, bytes) = (
                self.newest.delta.log_store(),
                CommitOrBytes::LogBytes(commit.get_bytes().map_err(DeltaTableError::from)?),
            );
            let written = log.write_commit_entry(self.newest.version() + 1, bytes, Default::default()).await;
            Ok(written.map_err(DeltaTableError::from)?)
        })
    }

    fn file_actions(&self) -> Result<Vec<Action>, Error> {
        let files = self.own.delta.snapshot()?.log_data();
        let mut missing: BTreeMap<String, Add> = files.iter().map(|it| (it.path().into_owned(), add_of(&it))).collect();
        let (deletion_timestamp, mut actions) = (Some(self.own.warehouse.runtime().now_micros() / 1_000), Vec::new());
        for file in self.newest.delta.snapshot()?.log_data().iter() {
            let found = add_of(&file);
            // Delta identifies a file by its path and its deletion vector.
            match missing.get(&*file.path()).filter(|own| own.deletion_vector == found.deletion_vector) {
                Some(own) if own.tags == found.tags => drop(missing.remove(&*file.path())),
                Some(_) => {}
                None => actions.push(Action::Remove(Remove { deletion_timestamp, ..file.remove_action(true) })),
            }
        }
        actions.extend(missing.into_values().map(Action::Add));
        Ok(actions)
    }
}

fn add_of(file: &LogicalFileView) -> Add {
    #[expect(deprecated, reason = "the Arrow arrays it points to are private")]
    let add = file.add_action();
    Add { data_change: true, ..add }
}

impl OfflineTable {
    /// Refuses the loaded version if another program has committed it.
    pub(crate) async fn check_writer(&self) -> Result<(), Error> {
        if self.is_own_commit().await? {
            return Ok(());
        }
        Err(Error::ForeignCommit { group: self.group.name.clone(), version: self.last_own_version().await? + 1 })
    }
}
