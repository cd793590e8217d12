//! Chooses the files that an optimization replaces, from the table's log alone.

use std::collections::{BTreeMap, HashSet};

use granary_types::WriteStamp;

use crate::file_tags::import_stamp;
use crate::layout::{is_granary_file_name, name_of, time_directory_of};
use crate::table_file::TableFile;
use crate::{Error, OfflineTable};

/// The most bytes of the files that become one.
pub(super) const FILE_BYTES: u64 = 128 << 20;
/// The most rows times columns in them, because they are sorted in memory.
const VALUES_MAX: usize = 64 << 20;
/// The most files that become one.
const FILES_MAX: usize = 10_000;
/// The fewest files that are worth an optimization that nobody asked for.
const TIER_FILES_MIN: usize = 16;

/// Which files an optimization takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OptimizeScope {
    /// All small files that Granary wrote.
    SmallFiles,
    /// Only where many of them have gathered, and none that is larger than all smaller ones together (size-tiered
    /// compaction). A row is then rewritten a few times, however often this runs.
    SizeTiered,
    /// The external files, of any size. Their rows are split by time directory.
    ImportedFiles,
}

/// What [`OfflineTable::optimize`] would do with a version of a table.
#[derive(Debug)]
pub struct OptimizePlan {
    /// The number of all files of the table.
    pub table_files: usize,
    /// Their size in bytes.
    pub table_bytes: u64,
    /// Their rows, as far as the log states them.
    pub table_rows: u64,
    pub(super) groups: Vec<FileGroup>,
}

/// Files that are replaced together.
#[derive(Debug)]
pub(super) struct FileGroup {
    /// The time directory of all of them; `None` for files of any size and any writer, whose rows are split by directory.
    pub(super) directory: Option<String>,
    pub(super) files: Vec<TableFile>,
}

impl OptimizePlan {
    /// The number of files that would be replaced.
    pub fn small_files(&self) -> usize {
        self.groups.iter().map(|group| group.files.len()).sum()
    }

    /// The number of files that would replace them, at least.
    pub fn new_files(&self) -> usize {
        self.groups.len()
    }
}

impl OfflineTable {
    /// Plans an optimization of the loaded version.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn plan_optimize(&self, scope: OptimizeScope) -> Result<OptimizePlan, Error> {
        let mut plan = OptimizePlan { table_files: 0, table_bytes: 0, table_rows: 0, groups: Vec::new() };
        let mut by_directory: BTreeMap<Option<String>, Vec<TableFile>> = BTreeMap::new();
        for view in self.delta.snapshot()?.log_data().iter() {
            let file = TableFile::of(&view);
            plan.table_files += 1;
            plan.table_bytes += file.bytes;
            plan.table_rows += file.rows.unwrap_or(0) as u64;
            let is_own = is_granary_file_name(name_of(&file.path)) && import_stamp(&view).is_none();
            if !file.has_deletion_vector && is_own != (scope == OptimizeScope::ImportedFiles) {
                let directory = is_own.then(|| time_directory_of(&self.group, &file.path).to_owned());
                by_directory.entry(directory).or_default().push(file);
            }
        }
        let rows_max = VALUES_MAX / self.schema().fields().len();
        for (directory, files) in by_directory {
            let groups = choose(scope, files, rows_max).into_iter();
            plan.groups.extend(groups.map(|files| FileGroup { directory: directory.clone(), files }));
        }
        Ok(plan)
    }

    /// The import stamps of the loaded version's files. A row without a write time of its own has the stamp of its file.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn stamps_of_imports(&self) -> Result<HashSet<WriteStamp>, Error> {
        Ok(self.delta.snapshot()?.log_data().iter().filter_map(|view| import_stamp(&view)).collect())
    }

    /// Plans an optimization of the imported files that have these import stamps, which stores the stamps in their rows.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn plan_optimize_of_imports(&self, stamps: &HashSet<WriteStamp>) -> Result<OptimizePlan, Error> {
        let views = self.delta.snapshot()?.log_data();
        let chosen = views.iter().filter(|view| import_stamp(view).is_some_and(|stamp| stamps.contains(&stamp)));
        self.plan_optimize_of_paths(&chosen.map(|view| view.path().into_owned()).collect())
    }

    /// Plans the rewrite of any files.
    pub(crate) fn plan_rewrite(&self, files: Vec<TableFile>) -> Result<OptimizePlan, Error> {
        let groups = pack(files, usize::MAX).into_iter().map(|files| FileGroup { directory: None, files }).collect();
        Ok(OptimizePlan { groups, ..self.plan_optimize(OptimizeScope::ImportedFiles)? })
    }

    /// Plans an optimization of these external files.
    pub(crate) fn plan_optimize_of_paths(&self, paths: &HashSet<String>) -> Result<OptimizePlan, Error> {
        let mut plan = self.plan_optimize(OptimizeScope::ImportedFiles)?;
        plan.groups.iter_mut().for_each(|group| group.files.retain(|file| paths.contains(&file.path)));
        plan.groups.retain(|group| !group.files.is_empty());
        Ok(plan)
    }
}

/// The groups among the files of one directory.
fn choose(scope: OptimizeScope, mut files: Vec<TableFile>, rows_max: usize) -> Vec<Vec<TableFile>> {
    if scope == OptimizeScope::ImportedFiles {
        return pack(files, usize::MAX);
    }
    files.retain(|file| file.bytes <= FILE_BYTES / 2 && file.rows.is_some_and(|rows| rows <= rows_max / 2));
    if scope == OptimizeScope::SizeTiered {
        files.sort_by_key(|file| file.bytes);
        let mut total: u64 = files.iter().map(|file| file.bytes).sum();
        while let Some(largest) = files.pop_if(|largest| 2 * largest.bytes > total) {
            total -= largest.bytes;
        }
        if files.len() < TIER_FILES_MIN {
            return Vec::new();
        }
    }
    pack(files, rows_max).into_iter().filter(|group| group.len() > 1).collect()
}

/// Packs files into groups. Granary's names begin with the latest event time, so each group covers a short period.
fn pack(mut files: Vec<TableFile>, rows_max: usize) -> Vec<Vec<TableFile>> {
    files.sort_by(|one, other| name_of(&one.path).cmp(name_of(&other.path)));
    let (mut groups, mut group, mut bytes, mut rows) = (Vec::new(), Vec::new(), 0, 0);
    for file in files {
        let file_rows = file.rows.unwrap_or(0);
        if bytes + file.bytes > FILE_BYTES || rows + file_rows > rows_max || group.len() == FILES_MAX {
            groups.push(std::mem::take(&mut group));
            (bytes, rows) = (0, 0);
        }
        (bytes, rows) = (bytes + file.bytes, rows + file_rows);
        group.push(file);
    }
    groups.into_iter().chain([group]).filter(|group| !group.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(scope: OptimizeScope, files: &[(&str, u64, usize)]) -> Vec<String> {
        let file = |&(name, mib, rows): &(&str, u64, usize)| TableFile {
            path: name.into(),
            location: name.into(),
            bytes: mib << 20,
            modified_ms: 0,
            rows: Some(rows),
            has_deletion_vector: false,
            ttl_tag: None,
        };
        let groups = choose(scope, files.iter().map(file).collect(), 100);
        groups.iter().map(|files| files.iter().map(|file| file.path.as_str()).collect()).collect()
    }

    #[test]
    fn groups_must_stay_within_their_limits_and_leave_out_large_files() {
        let packed = |files: &[(&str, u64, usize)]| chosen(OptimizeScope::SmallFiles, files);
        assert_eq!(packed(&[("d", 9, 1), ("a", 60, 1), ("c", 9, 1), ("b", 60, 1), ("x", 65, 1)]), ["ab", "cd"]);
        assert_eq!(packed(&[("a", 1, 50), ("b", 1, 50), ("c", 1, 1), ("x", 1, 51)]), ["ab"]);
        assert_eq!(chosen(OptimizeScope::ImportedFiles, &[("a", 500, 900), ("b", 1, 900), ("c", 1, 1)]), ["a", "bc"]);
    }

    #[test]
    fn size_tiered_rewrite_must_wait_for_many_files_and_leave_out_the_result_of_earlier_ones() {
        let tiered = |small: usize, large_mib: u64| {
            chosen(OptimizeScope::SizeTiered, &[vec![("a", 1, 1); small], vec![("x", large_mib, 1)]].concat())
        };
        assert!(tiered(15, 40).is_empty());
        assert_eq!(tiered(16, 40), ["a".repeat(16)]);
        assert_eq!(tiered(16, 16), ["a".repeat(16) + "x"]);
    }
}
