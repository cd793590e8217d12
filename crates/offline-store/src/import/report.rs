//! The import report: which external files are not part of a table, and why. Users see it without access to
//! the compactor's log.
//!
//! Imported files are in the table's log. The others are listed in an object next to the data. The compactor writes it
//! whenever something changes, so that the report survives a restart.

use std::collections::BTreeMap;

use deltalake_core::kernel::LogicalFileView;
use granary_types::WriteStamp;
use object_store::path::Path;
use object_store::{ObjectStoreExt, PutPayload};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::RejectedFiles;
use super::scan::ScanResult;
use crate::file_tags::FileTags;
use crate::{Error, OfflineTable};

/// Readers of the directory do not see it.
const OBJECT: &str = "_granary/imports.json";
/// The most refused files, and the most removed files, that are listed by name.
const FILES_MAX: usize = 1_000;

/// An external file that is part of the table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportedFile {
    /// The path below the table.
    pub path: String,
    /// The number of rows.
    pub rows: u64,
    /// When it was imported, as a write stamp.
    pub imported_at: WriteStamp,
}

/// A file that is not part of the table, or no longer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutsideFile {
    /// The path below the table.
    pub path: String,
    /// Why it is not part of the table.
    pub reason: String,
    /// When this was found, in milliseconds since the Unix epoch.
    pub found_at_ms: u64,
}

/// The external files that are not part of the table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImportReport {
    /// The reason if no file can be imported, whatever it holds.
    pub suspended: Option<String>,
    /// The number of files that wait for this to change.
    pub waiting_files: u64,
    /// The number of refused files.
    pub refused_files: u64,
    /// The refused files, at most a thousand.
    pub refused: Vec<OutsideFile>,
    /// The last thousand imported files that left the table because they were deleted or overwritten.
    pub removed: Vec<OutsideFile>,
}

impl ImportReport {
    /// Keeps the times at which files were refused first, counts the refused files, and drops files beyond the limits.
    pub(super) fn merge_previous(&mut self, previous: &Self) {
        let known: BTreeMap<_, _> =
            previous.refused.iter().map(|file| ((&file.path, &file.reason), file.found_at_ms)).collect();
        for file in &mut self.refused {
            file.found_at_ms = known.get(&(&file.path, &file.reason)).copied().unwrap_or(file.found_at_ms);
        }
        self.refused_files = self.refused.len() as u64;
        self.refused.truncate(FILES_MAX);
        self.removed.drain(..self.removed.len().saturating_sub(FILES_MAX));
    }
}

impl OfflineTable {
    /// The imported files in [`Self::version`], sorted by path.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn imported_files(&self) -> Result<Vec<ImportedFile>, Error> {
        let files = self.delta.snapshot()?.log_data();
        let mut imported: Vec<ImportedFile> = files.iter().filter_map(|file| imported_file(&file)).collect();
        imported.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(imported)
    }

    /// The report on files that were not imported, as the compactor wrote it last.
    ///
    /// # Errors
    /// [`Error::ObjectStore`].
    pub async fn import_report(&self) -> Result<ImportReport, Error> {
        match self.delta.object_store().get(&Path::from(OBJECT)).await {
            // A report of a newer version may not be understood. The compactor of this version overwrites it.
            Ok(found) => Ok(serde_json::from_slice(&found.bytes().await?).unwrap_or_default()),
            Err(object_store::Error::NotFound { .. }) => Ok(ImportReport::default()),
            Err(error) => Err(error.into()),
        }
    }

    /// Writes the report for a scan, if it has changed.
    pub(super) async fn update_import_report(
        &self,
        scan: &ScanResult,
        rejected: &mut RejectedFiles,
    ) -> Result<(), Error> {
        let previous = match rejected.report.take() {
            Some(previous) => previous,
            None => self.import_report().await?,
        };
        let found_at_ms = self.now_ms();
        let outside =
            |path: &str, reason: &str| OutsideFile { path: path.to_owned(), reason: reason.to_owned(), found_at_ms };
        let refused = scan.rejected.iter().filter_map(|((path, ..), reason)| Some(outside(path, reason.as_deref()?)));
        let mut removed = previous.removed.clone();
        removed.extend(scan.outdated.keys().map(|path| outside(path, "the file was deleted or overwritten")));
        let mut report = ImportReport {
            suspended: scan.suspended.clone(),
            waiting_files: scan.waiting,
            refused: refused.collect(),
            removed,
            ..ImportReport::default()
        };
        report.merge_previous(&previous);
        if report != previous {
            // An erasure may have removed names since `previous` was read.
            let stored = self.import_report().await?;
            report.removed.retain(|file| file.found_at_ms == found_at_ms || stored.removed.contains(file));
            self.put_import_report(&report).await?;
        }
        rejected.report = Some(report);
        Ok(())
    }

    /// Removes the files that `is_gone` selects from the report.
    pub(crate) async fn forget_in_import_report(&self, is_gone: &(dyn Fn(&str) -> bool + Sync)) -> Result<(), Error> {
        let stored = self.import_report().await?;
        let mut report = stored.clone();
        report.removed.retain(|file| !is_gone(&file.path));
        report.refused.retain(|file| !is_gone(&file.path));
        report.refused_files =
            report.refused_files.saturating_sub((stored.refused.len() - report.refused.len()) as u64);
        if report == stored { Ok(()) } else { self.put_import_report(&report).await }
    }

    async fn put_import_report(&self, report: &ImportReport) -> Result<(), Error> {
        let bytes = serde_json::to_vec(report).expect("a report is JSON");
        self.delta.object_store().put(&Path::from(OBJECT), PutPayload::from(bytes)).await?;
        Ok(())
    }
}

fn imported_file(file: &LogicalFileView) -> Option<ImportedFile> {
    let imported_at = FileTags::of(file).imported_at?;
    let stats: Value = file.stats().and_then(|stats| serde_json::from_str(&stats).ok()).unwrap_or_default();
    let rows = stats["numRecords"].as_u64().unwrap_or(0);
    Some(ImportedFile { path: file.path().into_owned(), rows, imported_at })
}
