//! Finds the imported files that another Delta program rewrote (`DELETE`, `OPTIMIZE`, `UPDATE`) into a file. Rewritten
//! files do not have the tags of the files that they replace.
//!
//! Their rows must still count as written when they were imported, and keep their time to live. With the time of the
//! rewrite, they would win over puts that came in between. So the log is searched for the commit that added a file, and
//! the version before that commit still has the tags.
//!
//! A `MERGE` or a write also brings rows of its own, which count as written then. So its file is its own last origin.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use deltalake_core::DeltaTableError;
use deltalake_core::kernel::{Action, Add, LogicalFileView};
use deltalake_core::logstore::get_actions;
use futures::{StreamExt, TryStreamExt, stream};
use granary_types::WriteStamp;
use object_store::path::Path;

use crate::file_tags::{FileTags, import_stamp, import_ttl, modified_at, stamp_of_micros};
use crate::table_file::TableFile;
use crate::{Error, OfflineTable};

/// The most commits that are read, the newest first. The compactor has already tagged the files of older rewrites, unless a
/// `RESTORE` has brought them back.
const COMMITS_MAX: u64 = 1_000;
const COMMITS_IN_FLIGHT: usize = 8;
/// The most rewrites that are examined. Each requires loading another version of the table.
const REWRITES_MAX: usize = 100;

/// An imported file from which a rewritten file may have rows.
#[derive(Debug, Clone)]
pub(crate) struct Origin {
    pub(crate) file: TableFile,
    pub(crate) imported_at: WriteStamp,
    /// Whether this is a rewritten file, which is the origin only of the rows that no earlier origin has.
    pub(crate) is_rewrite: bool,
    /// Whether an `UPDATE` or a `MERGE` may have changed its rows since.
    pub(crate) is_updated: bool,
}

/// The origins of rewritten files by path, in the order of their import. No list is empty.
pub(crate) type Origins = HashMap<String, Arc<[Origin]>>;

/// A commit that replaced files.
struct Rewrite {
    /// The requested files that it added.
    added: Vec<Add>,
    /// The name of its operation, for example `MERGE`.
    operation: String,
    /// The external files that it removed, and whether each has tags. An older rewrite may have made a file
    /// without tags.
    removed: Vec<(Origin, bool)>,
}

impl Rewrite {
    /// Adds the origins of the files that it added. `origins` has those of the earlier rewrites.
    fn add_origins(self, origins: &mut Origins) {
        let of = |(origin, _): (Origin, bool)| {
            origins.get(&origin.file.path).map_or(vec![origin], |earlier| earlier.to_vec())
        };
        let mut all: Vec<Origin> = self.removed.into_iter().flat_map(of).collect();
        all.iter_mut().for_each(|origin| origin.is_updated |= ["UPDATE", "MERGE"].contains(&self.operation.as_str()));
        // Of equal origins, an updated one comes first and stays.
        all.sort_by_cached_key(|origin| (origin.imported_at, origin.file.path.clone(), !origin.is_updated));
        all.dedup_by(|one, other| one.file.path == other.file.path);
        let Some(latest) = all.last().map(|origin| origin.imported_at) else { return };
        let all: Arc<[Origin]> = all.into();
        for add in self.added {
            let may_insert = add.data_change && !["UPDATE", "DELETE"].contains(&self.operation.as_str());
            let with_own = || all.iter().cloned().chain([Origin::of_rewrite(&add, latest)]).collect();
            origins.insert(add.path.clone(), if may_insert { with_own() } else { Arc::clone(&all) });
        }
    }
}

impl Origin {
    /// The origin of the new rows in a rewritten file, whose other origins were imported until `latest`.
    fn of_rewrite(add: &Add, latest: WriteStamp) -> Self {
        let file = TableFile {
            path: add.path.clone(),
            location: Path::parse(&add.path).unwrap_or_else(|_| add.path.as_str().into()),
            bytes: u64::try_from(add.size).unwrap_or(0),
            modified_ms: add.modification_time,
            rows: None,
            has_deletion_vector: add.deletion_vector.is_some(),
            ttl_tag: None,
        };
        // A microsecond later, because a file with its modification time as its stamp counts as having no origins.
        let written = stamp_of_micros(add.modification_time.saturating_mul(1_000)).max(latest);
        Self {
            file,
            imported_at: WriteStamp(written.0.saturating_add(WriteStamp::STEP)),
            is_rewrite: true,
            is_updated: false,
        }
    }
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
        let reads = (1..=self.version()).rev().map(|version| {
            let log_store = log_store.clone();
            async move { Ok::<_, Error>((version, log_store.read_commit_entry(version).await?)) }
        });
        let mut commits = stream::iter(reads).buffered(COMMITS_IN_FLIGHT);
        let (mut rewrites, mut oldest) = (Vec::new(), self.version().saturating_sub(COMMITS_MAX));
        while !paths.is_empty() && rewrites.len() < REWRITES_MAX {
            let Some((version, Some(commit))) = commits.try_next().await?.filter(|(version, _)| *version > oldest)
            else {
                break;
            };
            let (mut added, mut removed, mut operation) = (Vec::new(), HashSet::new(), String::new());
            for action in get_actions(version, &commit)? {
                match action {
                    Action::Add(add) if paths.contains(&add.path) => added.push(add),
                    Action::CommitInfo(info) => operation = info.operation.unwrap_or_default(),
                    Action::Remove(remove) => drop(removed.insert(remove.path)),
                    _ => {}
                }
            }
            // A restored file has the rows that it had when an older commit added it.
            if operation == "RESTORE" {
                oldest = if added.is_empty() { oldest } else { 0 };
                continue;
            }
            // A commit without removals that changes no data names a file again, which an older commit added.
            added.retain(|add| add.data_change || !removed.is_empty());
            added.iter().for_each(|add| _ = paths.remove(&add.path));
            if !added.is_empty() && !removed.is_empty() {
                let rewrite = Rewrite { added, operation, removed: self.replaced_files(version, &removed).await? };
                let untagged = rewrite.removed.iter().filter(|(_, is_tagged)| !is_tagged);
                paths.extend(untagged.map(|(origin, _)| origin.file.path.clone()));
                rewrites.push(rewrite);
            }
        }
        let mut origins = Origins::new();
        rewrites.into_iter().rev().for_each(|rewrite| rewrite.add_origins(&mut origins));
        Ok(origins)
    }

    /// Reads the tags of the files that a commit removed from the version before it. Returns [`Rewrite::removed`].
    async fn replaced_files(&self, version: u64, removed: &HashSet<String>) -> Result<Vec<(Origin, bool)>, Error> {
        let mut before = self.delta.clone();
        match before.load_version(version - 1).await {
            Ok(()) => {}
            Err(error @ DeltaTableError::ObjectStore { .. }) => return Err(error.into()),
            Err(error) => {
                // The log was cleaned up, so only the time of the rewrite is known.
                tracing::warn!(%error, version, table = %self.url(), "read the files that a rewrite replaced");
                return Ok(Vec::new());
            }
        }
        let origin = |file: LogicalFileView| {
            let (imported_at, is_tagged) = (import_stamp(&file)?, FileTags::of(&file) != FileTags::default());
            Some((Origin { file: TableFile::of(&file), imported_at, is_rewrite: false, is_updated: false }, is_tagged))
        };
        let files = before.snapshot()?.log_data();
        Ok(files.iter().filter(|file| removed.contains(&*file.path())).filter_map(origin).collect())
    }
}
