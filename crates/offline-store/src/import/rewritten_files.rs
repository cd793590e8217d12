//! Finds the imported files that another Delta program rewrote (`DELETE`, `OPTIMIZE`, `UPDATE`) into a file. Rewritten
//! files do not have the tags of the files that they replace.
//!
//! Their rows must still count as written when they were imported, and keep their time to live. With the time of the
//! rewrite, they would win over puts that came in between. So the log is searched for the commit that added a file, and
//! the version before that commit still has the tags.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use deltalake_core::DeltaTableError;
use deltalake_core::kernel::{Action, LogicalFileView};
use deltalake_core::logstore::get_actions;
use futures::{StreamExt, TryStreamExt, stream};
use granary_types::WriteStamp;

use crate::table::file_tags::{FileTags, import_stamp, import_ttl, modified_at};
use crate::table_file::TableFile;
use crate::{Error, OfflineTable};

/// The most commits that are read, the newest first. The compactor has already tagged the files of older rewrites.
const COMMITS_MAX: usize = 1_000;
const COMMITS_IN_FLIGHT: usize = 8;
/// The most rewrites that are examined. Each requires loading another version of the table.
const REWRITES_MAX: usize = 100;

/// An imported file from which a rewritten file may have rows.
#[derive(Debug, Clone)]
pub(crate) struct Origin {
    pub(crate) file: TableFile,
    pub(crate) imported_at: WriteStamp,
}

/// The origins of rewritten files by path, in the order of their import. No list is empty.
pub(crate) type Origins = HashMap<String, Arc<[Origin]>>;

/// A commit that replaced files.
struct Rewrite {
    /// The requested files that it added.
    added: Vec<String>,
    /// The external files that it removed, and whether each has tags. An older rewrite may have made a file
    /// without tags.
    removed: Vec<(Origin, bool)>,
}

impl OfflineTable {
    /// The rewritten files of the loaded version whose rows need more than one import stamp, or another time to live than
    /// the group's. Queries cannot tell these rows apart, so the next scan copies them into files of Granary.
    ///
    /// # Errors
    /// [`Error::Table`], [`Error::ObjectStore`].
    pub(crate) async fn mixed_files(&self) -> Result<Origins, Error> {
        let stamps = self.import_stamps().await?;
        if stamps.is_empty() {
            return Ok(Origins::new());
        }
        let files = self.delta.snapshot()?.log_data();
        // A file without origins has its own modification time as its stamp.
        let has_origins = |file: &LogicalFileView| stamps.get(&*file.path()).is_some_and(|it| *it != modified_at(file));
        let untagged = files.iter().filter(|file| has_origins(file) && FileTags::of(file) == FileTags::default());
        let untagged: HashSet<String> = untagged.map(|file| file.path().into_owned()).collect();
        let mut origins = self.rewritten_imports(untagged.clone()).await?;
        let has_other_ttl =
            |origin: &Origin| import_ttl(origin.file.ttl_tag, &self.group) != import_ttl(None, &self.group);
        origins.retain(|path, origins| untagged.contains(path) && (origins.len() > 1 || has_other_ttl(&origins[0])));
        Ok(origins)
    }

    /// The origins of those files in `paths`, which have no tags, that replaced imported files.
    ///
    /// # Errors
    /// [`Error::Table`], [`Error::ObjectStore`].
    pub(crate) async fn rewritten_imports(&self, mut paths: HashSet<String>) -> Result<Origins, Error> {
        let log_store = self.delta.log_store();
        let reads = (1..=self.version()).rev().take(COMMITS_MAX).map(|version| {
            let log_store = log_store.clone();
            async move { Ok::<_, Error>((version, log_store.read_commit_entry(version).await?)) }
        });
        let mut commits = stream::iter(reads).buffered(COMMITS_IN_FLIGHT);
        let mut rewrites = Vec::new();
        while !paths.is_empty() && rewrites.len() < REWRITES_MAX {
            let Some((version, Some(commit))) = commits.try_next().await? else { break };
            let (mut added, mut removed) = (Vec::new(), HashSet::new());
            for action in get_actions(version, &commit)? {
                match action {
                    Action::Add(add) if paths.contains(&add.path) => added.push((add.path, add.data_change)),
                    Action::Remove(remove) => drop(removed.insert(remove.path)),
                    _ => {}
                }
            }
            // A commit without removals that changes no data names a file again, which an older commit added.
            added.retain(|(_, changes_data)| *changes_data || !removed.is_empty());
            let added: Vec<String> = added.into_iter().map(|(path, _)| path).collect();
            paths.retain(|path| !added.contains(path));
            if !added.is_empty() && !removed.is_empty() {
                let rewrite = self.read_rewrite(version, added, &removed).await?;
                let untagged = rewrite.removed.iter().filter(|(_, is_tagged)| !is_tagged);
                paths.extend(untagged.map(|(origin, _)| origin.file.path.clone()));
                rewrites.push(rewrite);
            }
        }
        let mut origins = Origins::new();
        for Rewrite { added, removed } in rewrites.into_iter().rev().filter(|rewrite| !rewrite.removed.is_empty()) {
            let of = |(origin, _): (Origin, bool)| {
                origins.get(&origin.file.path).map_or(vec![origin], |earlier| earlier.to_vec())
            };
            let mut all: Vec<Origin> = removed.into_iter().flat_map(of).collect();
            all.sort_by(|one, other| (one.imported_at, &one.file.path).cmp(&(other.imported_at, &other.file.path)));
            all.dedup_by(|one, other| one.file.path == other.file.path);
            let all: Arc<[Origin]> = all.into();
            origins.extend(added.into_iter().map(|path| (path, Arc::clone(&all))));
        }
        Ok(origins)
    }

    /// Reads the tags of the files that a commit removed from the version before it.
    async fn read_rewrite(
        &self,
        version: u64,
        added: Vec<String>,
        removed: &HashSet<String>,
    ) -> Result<Rewrite, Error> {
        let mut rewrite = Rewrite { added, removed: Vec::new() };
        let mut before = self.delta.clone();
        match before.load_version(version - 1).await {
            Ok(()) => {}
            Err(error @ DeltaTableError::ObjectStore { .. }) => return Err(error.into()),
            Err(error) => {
                // The log was cleaned up, so only the time of the rewrite is known.
                tracing::warn!(%error, version, table = %self.url(), "read the files that a rewrite replaced");
                return Ok(rewrite);
            }
        }
        let files = before.snapshot()?.log_data();
        for file in files.iter().filter(|file| removed.contains(&*file.path())) {
            let origin = import_stamp(&file).map(|imported_at| Origin { file: TableFile::of(&file), imported_at });
            rewrite.removed.extend(origin.map(|origin| (origin, FileTags::of(&file) != FileTags::default())));
        }
        Ok(rewrite)
    }
}
