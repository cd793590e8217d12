//! The names of other programs' files, which may be identifiers: `users/id=42/part-0.parquet`.
//!
//! The name of a file that is gone is removed from the log, from Iceberg's manifests and from the import report. A file
//! that exists belongs to its writer, so it is only reported.

use std::collections::{BTreeSet, HashSet};

use deltalake_core::kernel::{Action, Remove};
use deltalake_core::protocol::DeltaOperation;
use futures::TryStreamExt;
use object_store::ObjectMeta;

use crate::layout::is_granary_file_path;
use crate::log_names::LOG_DIRECTORY;
use crate::{Error, Mentions, OfflineTable};

/// Granary's notes below a table.
const NOTES_DIRECTORY: &str = "_granary/";

/// Why an external file may still have an erased record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RemainingFile {
    /// It is no part of the table, and has rows of the record.
    HasRows,
    /// It is no part of the table, and cannot be read as one of its files.
    NotSearched,
    /// Its path, or the reason why its import was refused, has the identifier.
    NamesRecord,
}

impl OfflineTable {
    /// Removes the names of other programs' files that no longer exist. Returns whether that took a commit, which has
    /// the names and must leave the log.
    pub(super) async fn forget_deleted_files(&mut self) -> Result<bool, Error> {
        let manifests = self.list_iceberg_manifests().await?;
        let existing: HashSet<String> = self.list_all().await?.into_iter().map(|file| file.location.into()).collect();
        let group = self.group.clone();
        let is_gone = |path: &str| !existing.contains(path) && !is_granary_file_path(&group, path);
        self.delete_iceberg_manifests(manifests, &is_gone).await?;
        self.forget_in_import_report(&is_gone).await?;
        let attempts = self.warehouse.settings().commit_attempts_max;
        for attempt in 0..attempts {
            let mut gone = self.remembered_removals().await?;
            gone.retain(|path| is_gone(path));
            if gone.is_empty() {
                return Ok(attempt > 0);
            }
            // A checkpoint leaves out a removal that is as old as this.
            let expired = |path| Action::Remove(Remove { path, deletion_timestamp: Some(0), ..Remove::default() });
            self.try_commit(gone.into_iter().map(expired).collect(), DeltaOperation::Delete { predicate: None })
                .await?;
        }
        Err(Error::Busy { attempts })
    }

    /// Adds the files that an erasure does not search, and those that name a record.
    pub(super) async fn add_remaining_files(
        &self,
        mentions: &Mentions,
        remaining: &mut Vec<(String, RemainingFile)>,
    ) -> Result<(), Error> {
        let known: HashSet<String> = remaining.iter().map(|(path, _)| path.clone()).collect();
        let refused = self.import_report().await?.refused;
        let quoting: HashSet<_> =
            refused.iter().filter(|file| mentions.are_in(&file.reason)).map(|file| file.path.as_str()).collect();
        for file in self.list_all().await? {
            let path: &str = file.location.as_ref();
            let is_own = path.starts_with(LOG_DIRECTORY)
                || path.starts_with(NOTES_DIRECTORY)
                || is_granary_file_path(&self.group, path);
            if is_own || known.contains(path) {
                continue;
            } else if mentions.are_in(path) || quoting.contains(path) {
                remaining.push((path.to_owned(), RemainingFile::NamesRecord));
            } else if file.location.extension() != Some("parquet") && file.size > 0 {
                remaining.push((path.to_owned(), RemainingFile::NotSearched));
            }
        }
        Ok(())
    }

    async fn list_all(&self) -> Result<Vec<ObjectMeta>, Error> {
        Ok(self.delta.object_store().list(None).try_collect().await?)
    }

    /// The removed files that the next checkpoint would name.
    async fn remembered_removals(&self) -> Result<BTreeSet<String>, Error> {
        let (log, mut remembered, mut expired) = (self.delta.log_store(), BTreeSet::new(), HashSet::new());
        let mut tombstones = self.delta.snapshot()?.all_tombstones(log.as_ref());
        while let Some(file) = tombstones.try_next().await? {
            let path = file.path().into_owned();
            // The newest removal of a path comes first.
            if file.deletion_timestamp() == Some(0) && !remembered.contains(&path) {
                expired.insert(path);
            } else if !expired.contains(&path) {
                remembered.insert(path);
            }
        }
        for file in self.files()? {
            remembered.remove(&file.path);
        }
        Ok(remembered)
    }
}
