//! Imports Parquet files that other programs wrote into a table's directory, and commits them where they are.
//!
//! SageMaker users write Parquet files directly below a feature group's prefix, as SageMaker's Spark connector does.
//! Such a file becomes part of the table by a commit that names it, so that every reader of the table sees it from then
//! on, in this version and in all later ones. It is not moved or rewritten, and gets no provenance: its `granary_`
//! columns are null.
//!
//! Some files are never imported: files with Granary's provenance, which are orphans of a compactor and whose rows are
//! committed by other files, files that a commit removed, files that are too old to be distinguished from removed
//! ones ([`removed_files`]), and files that were imported before ([`past_imports`]).
//!
//! An imported file that no longer exists would make every reader of the table fail, so it is removed from the table. A
//! file that was overwritten ([`fingerprint`]) is checked again, and then imported again or removed.

mod check_file;
mod check_pages;
mod check_rows;
mod fingerprint;
mod past_imports;
mod past_refusals;
mod rejection;
mod removed_files;
mod report;
mod reverted_rows;
mod scan;

use std::collections::{BTreeMap, HashMap};

use deltalake_core::kernel::{Action, Add, LogicalFileView, Remove};
use deltalake_core::protocol::DeltaOperation;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use granary_types::{FeatureGroup, WriteStamp};
use object_store::ObjectMeta;

use self::check_file::{ExternalFile, check_file};
use self::check_rows::TimeLimits;
pub use self::fingerprint::ImportedContent;
use self::fingerprint::{CommittedFile, e_tag_crc32};
use self::past_imports::{IMPORTED_BEFORE, PastImport};
use self::past_refusals::REFUSED_BEFORE;
use self::rejection::Rejection;
pub use self::report::{ImportReport, ImportedFile, OutsideFile};
pub use self::scan::is_data_file;
use self::scan::{FileVersion, ScanResult, TOO_OLD, file_version};
use crate::file_tags::FileTags;
use crate::layout::{is_granary_file_name, name_of};
use crate::parquet_reader::ReadError;
use crate::table::append_operation;
use crate::{Error, OfflineTable, Warehouse};

/// The most files that are read at the same time: a row group of each.
const FILES_IN_FLIGHT: usize = 4;
/// The most rejected files that are remembered. They include the files that rewrites have replaced, of which a flush
/// every five seconds leaves 120,000 in a week.
const REJECTED_FILES_MAX: usize = 250_000;

/// Files in a table's directory that earlier scans did not import, so that each is opened only once.
#[derive(Debug, Default)]
pub struct RejectedFiles {
    /// The files, with the reason if one was refused. Dropped when there are too many.
    files: BTreeMap<FileVersion, Option<String>>,
    /// The table version at the last scan that covered the whole directory.
    scanned_version: Option<u64>,
    /// The number of features at the last scan, with the dropped features. A file that was refused may fit once a
    /// feature is added.
    features: usize,
    /// The last erasure at the last scan. After another erasure, orphans are looked at again.
    last_erasure: Option<u64>,
    /// The report that was written last.
    report: Option<ImportReport>,
    /// The number of objects that the last scan listed, if it covered the whole directory.
    listed: usize,
}

/// Imported files by path, as the log describes them and as they were listed.
type UnchangedFiles = BTreeMap<String, (CommittedFile, ObjectMeta)>;

/// Refused files, with the reasons.
type Refusals = Vec<(ObjectMeta, String)>;

/// The result of one scan of a table's directory.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct ImportSummary {
    /// Paths below the table of the imported files.
    pub files: Vec<String>,
    /// The number of rows in them.
    pub rows: u64,
    /// Paths of files that cannot be imported, with the reasons. Each file is returned once.
    pub refused: Vec<(String, String)>,
    /// Paths of imported files that were removed from the table, because they were deleted or overwritten.
    pub removed: Vec<String>,
    /// The reason if no file can be imported, whatever it holds.
    pub suspended: Option<String>,
}

impl OfflineTable {
    /// Scans the table's directory, and commits the external Parquet files. Imports at most 1,000 files in one
    /// call. Reads each of them once, and the columns that need a check a second time.
    ///
    /// # Errors
    /// [`Error::ObjectStore`], [`Error::Table`], [`Error::Busy`]. The next call finds the files that were not
    /// committed.
    pub fn import_external_files<'a>(
        &'a mut self,
        rejected: &'a mut RejectedFiles,
    ) -> BoxFuture<'a, Result<ImportSummary, Error>> {
        Box::pin(async move {
            self.refresh().await?;
            let features = self.group.schema.ordinal_count();
            if std::mem::replace(&mut rejected.features, features) != features {
                rejected.files.retain(|_, reason| reason.is_none());
            }
            let last_erasure = self.last_erasure().await?;
            if std::mem::replace(&mut rejected.last_erasure, last_erasure) != last_erasure {
                rejected.files.retain(|_, reason| reason.is_some());
            }
            if rejected.report.is_none() {
                rejected.report = Some(self.import_report().await?);
            }
            let mut scan = self.scan_directory(rejected).await?;
            let unchanged = self.take_unchanged(&mut scan).await?;
            self.commit_unchanged(&unchanged).await?;
            let outdated = scan.outdated.clone();
            let (files, refused) = self.check_candidates(&mut scan).await?;
            self.remember_refusals(&refused).await?;
            self.delete_fenced_orphans(&scan.orphans).await?;
            self.commit_imports(&files, rejected.scanned_version).await?;
            self.commit_removals(&scan.outdated).await?;
            if let Err(error) = self.remember_imports(&files, &outdated).await {
                tracing::warn!(%error, table = %self.url(), "note the imported files outside of the table");
            }
            if let Err(error) = self.update_import_report(&scan, rejected).await {
                tracing::warn!(%error, table = %self.url(), "write the report on external files");
            }
            let summary = ImportSummary {
                rows: files.iter().map(|file| file.rows).sum(),
                files: files.into_iter().map(|file| file.meta.location.into()).collect(),
                refused: refused.into_iter().map(|(meta, reason)| (meta.location.into(), reason)).collect(),
                removed: scan.outdated.keys().cloned().collect(),
                suspended: scan.suspended.clone(),
            };
            rejected.update(scan, self.version());
            Ok(summary)
        })
    }

    /// The number of external files that the next scans will import. Reads them, and changes nothing. Counts at most 1,000.
    ///
    /// # Errors
    /// [`Error::ObjectStore`], [`Error::Table`].
    pub fn count_waiting_files(&self) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move { Ok(self.preview_import().await?.0) })
    }

    /// The number of files that wait, and the files that would be refused.
    fn preview_import(&self) -> BoxFuture<'_, Result<(u64, Refusals), Error>> {
        Box::pin(async move {
            let mut scan = self.scan_directory(&RejectedFiles::default()).await?;
            self.take_unchanged(&mut scan).await?;
            let (files, refused) = self.check_candidates(&mut scan).await?;
            Ok((files.len() as u64 + scan.waiting, refused))
        })
    }

    /// Checks that queries of the loaded version read each imported row as it was imported. Looks up all imported files.
    ///
    /// # Errors
    /// [`Error::ImportOverwritten`], which the next scan mends for later versions;
    /// [`Error::ObjectStore`], [`Error::Table`].
    pub fn check_imports(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let mut imported = self.committed_files()?;
            imported.retain(|_, file| file.is_imported);
            self.find_lost(imported).await?.map_or(Ok(()), |path| Err(Error::ImportOverwritten { path }))
        })
    }

    /// Removes the imported files that were deleted from the table, and imports nothing.
    ///
    /// # Errors
    /// [`Error::ImportOverwritten`], without a change, and those of [`Self::import_external_files`].
    pub(crate) async fn remove_deleted_imports(&mut self) -> Result<(), Error> {
        self.refresh().await?;
        let deleted = self.find_deleted_imports().await?;
        self.commit_removals(&deleted).await
    }

    /// Takes the imported files out of a scan whose content is the same, although they are listed differently.
    async fn take_unchanged(&self, scan: &mut ScanResult) -> Result<UnchangedFiles, Error> {
        let (store, mut unchanged) = (self.delta.object_store(), UnchangedFiles::new());
        for meta in std::mem::take(&mut scan.candidates) {
            let Some(&committed) = scan.outdated.get(meta.location.as_ref()) else {
                scan.candidates.push(meta);
                continue;
            };
            match committed.is_overwritten_by(&store, &meta).await {
                Ok(false) => {
                    scan.outdated.remove(meta.location.as_ref());
                    unchanged.insert(meta.location.to_string(), (committed, meta));
                }
                Err(ReadError::Store(error)) => return Err(error),
                Ok(true) | Err(ReadError::Changed | ReadError::Invalid(_)) => scan.candidates.push(meta),
            }
        }
        Ok(unchanged)
    }

    /// Names files again with their new modification times and ETags, so that later scans need not read them.
    async fn commit_unchanged(&mut self, unchanged: &UnchangedFiles) -> Result<(), Error> {
        if unchanged.is_empty() {
            return Ok(());
        }
        self.commit_for_files(append_operation, |view, committed| {
            let (_, meta) = unchanged.get(&*view.path()).filter(|(scanned, _)| scanned == committed)?;
            #[expect(deprecated, reason = "the Arrow arrays it points to are private")]
            let mut add = view.add_action();
            add.tags
                .get_or_insert_default()
                .extend(FileTags { e_tag_crc32: e_tag_crc32(meta), ..committed.tags }.to_map());
            Some(Action::Add(Add { data_change: false, modification_time: committed.next_modified_ms(meta), ..add }))
        })
        .await
    }

    /// The files that are too old to be imported, with the reason. A file that an optimization has replaced is not refused, because
    /// the table has its rows.
    async fn refuse_old_files(&self, scan: &mut ScanResult) -> Result<Refusals, Error> {
        if scan.too_old.is_empty() {
            return Ok(Vec::new());
        }
        let notes = self.replaced_imports().await?;
        let (replaced, others): (Vec<_>, Vec<_>) =
            scan.too_old.drain(..).partition(|it| notes.noted_at_ms(it).is_some());
        scan.rejected.extend(replaced.iter().map(|meta| (file_version(meta), None)));
        Ok(others.into_iter().map(|meta| (meta, TOO_OLD.to_owned())).collect())
    }

    /// Reads the candidates of a scan. Returns those that can be imported, and those that are refused.
    async fn check_candidates(&self, scan: &mut ScanResult) -> Result<(Vec<ExternalFile>, Refusals), Error> {
        let (store, group) = (self.delta.object_store(), self.group.clone());
        let times = TimeLimits {
            now_us: i64::try_from(self.now_ms().saturating_mul(1_000)).unwrap_or(i64::MAX),
            event_time_ahead_max: granary_types::horizon::ahead_max(
                &self.group.tags,
                self.warehouse.settings().event_time_ahead_max,
            ),
        };
        let checks = std::mem::take(&mut scan.candidates).into_iter().map(|meta| {
            let (store, group) = (store.clone(), group.clone());
            async move { (check_file(&store, &meta, &group, times, &self.warehouse.import_memory).await, meta) }
        });
        let mut checks = stream::iter(checks).buffered(FILES_IN_FLIGHT);
        let (mut checked_files, mut refused) = (Vec::new(), self.refuse_old_files(scan).await?);
        while let Some((checked, meta)) = checks.next().await {
            match checked {
                Ok(file)
                    if meta.last_modified.timestamp_millis() < scan.oldest_ms
                        && !scan.outdated.contains_key(file.path()) =>
                {
                    refused.push((meta, TOO_OLD.to_owned()));
                }
                Ok(file) => checked_files.push(file),
                Err(Rejection::Unreadable(error)) if error.damaged_path().is_none() => return Err(error),
                Err(Rejection::Unreadable(_)) => {
                    refused.push((meta, "its bytes do not match its checksums".to_owned()))
                }
                Err(Rejection::NotYet) => {
                    scan.outdated.remove(meta.location.as_ref());
                    scan.is_partial = true;
                }
                Err(Rejection::OwnFile { base_version }) => {
                    scan.rejected.insert(file_version(&meta), None);
                    scan.orphans.extend(base_version.map(|version| (meta.location, version)));
                }
                Err(Rejection::Refused(reason)) => refused.push((meta, reason)),
            }
        }
        let (reverted, mut files) = (self.reverted_stamps(&checked_files).await?, Vec::new());
        for mut file in checked_files {
            let is_committed = scan.outdated.get(file.path()).is_some_and(|it| file.is_same(it));
            let past = if is_committed { PastImport::None } else { self.past_import(&file).await? };
            if let PastImport::Overwritten { imported_at, ttl_seconds } = past {
                file.earlier_import = Some((imported_at, ttl_seconds));
            }
            if let Some(reason) = self.find_reverted_row(&file, &reverted).await? {
                refused.push((file.meta, reason));
            } else if matches!(past, PastImport::Final) {
                refused.push((file.meta, IMPORTED_BEFORE.to_owned()));
            } else if !is_committed && file.earlier_import.is_none() && self.stays_refused(&file.meta).await? {
                refused.push((file.meta, REFUSED_BEFORE.to_owned()));
            } else {
                scan.outdated.remove(file.path());
                files.push(file);
            }
        }
        scan.rejected.extend(refused.iter().map(|(meta, reason)| (file_version(meta), Some(reason.clone()))));
        Ok((files, refused))
    }

    /// Commits all files at once. After a commit of another process the log is read again, because that commit may have
    /// named the same files, or removed them. `scanned_version` is the version since which removals are read.
    async fn commit_imports(&mut self, files: &[ExternalFile], scanned_version: Option<u64>) -> Result<(), Error> {
        if files.is_empty() {
            return Ok(());
        }
        self.warehouse.check_witness(&self.group, Some(self)).await?;
        let (attempts, checked_at) = (self.warehouse.settings().commit_attempts_max, self.version());
        for _ in 0..attempts {
            let (committed, mut removed) = (self.committed_files()?, None);
            let mut missing = Vec::new();
            for file in files.iter().filter(|file| committed.get(file.path()).is_none_or(|other| !file.is_same(other)))
            {
                if self.version() == checked_at
                    || !self.is_removed(file.path(), file.meta.size, scanned_version, &mut removed).await?
                {
                    missing.push(file);
                }
            }
            if missing.is_empty() {
                return Ok(());
            }
            let latest = self.latest_stamp().await?;
            let stamps = assign_import_stamps(self.now_ms(), latest, &mut missing);
            let ttl_seconds = self.group.ttl_seconds();
            let adds = missing
                .iter()
                .zip(stamps)
                .map(|(file, stamp)| file.to_add(stamp, ttl_seconds, committed.get(file.path())));
            let actions = adds.map(Action::Add).collect();
            self.try_commit_witnessed(actions, append_operation()).await?;
        }
        Err(Error::Busy { attempts })
    }

    /// Removes files from the table in one commit, unless the table names another file of the same path by now.
    async fn commit_removals(&mut self, outdated: &BTreeMap<String, CommittedFile>) -> Result<(), Error> {
        if outdated.is_empty() {
            return Ok(());
        }
        self.warehouse.check_witness(&self.group, Some(self)).await?;
        self.remove_files(|view, committed| outdated.get(&*view.path()) == Some(committed)).await
    }

    /// Removes the chosen files in one witnessed commit. The caller has made [`Warehouse::check_witness`].
    pub(crate) async fn remove_files(
        &mut self,
        is_chosen: impl Fn(&LogicalFileView, &CommittedFile) -> bool,
    ) -> Result<(), Error> {
        let now = i64::try_from(self.now_ms()).unwrap_or(i64::MAX);
        let operation = || DeltaOperation::Delete { predicate: None };
        self.commit_for_files(operation, |view, committed| {
            let removal = || Action::Remove(Remove { deletion_timestamp: Some(now), ..view.remove_action(true) });
            is_chosen(view, committed).then(removal)
        })
        .await
    }

    /// Commits the actions that `action_for` returns for the table's files, until it returns none. A removal is witnessed.
    async fn commit_for_files(
        &mut self,
        operation: impl Fn() -> DeltaOperation,
        action_for: impl Fn(&LogicalFileView, &CommittedFile) -> Option<Action>,
    ) -> Result<(), Error> {
        let attempts = self.warehouse.settings().commit_attempts_max;
        for _ in 0..attempts {
            let (committed, views) = (self.committed_files()?, self.delta.snapshot()?.log_data());
            let actions: Vec<Action> =
                views.iter().filter_map(|view| action_for(&view, committed.get(&*view.path())?)).collect();
            if actions.is_empty() {
                return Ok(());
            }
            match actions.iter().any(|action| matches!(action, Action::Remove(_))) {
                true => self.try_commit_witnessed(actions, operation()).await?,
                false => self.try_commit(actions, operation()).await?,
            }
        }
        Err(Error::Busy { attempts })
    }

    fn now_ms(&self) -> u64 {
        self.warehouse.runtime().now_millis()
    }
}

impl Warehouse {
    /// Whether external files will be imported when the loss of a table's history is accepted. `table` is `None` if its log is gone.
    ///
    /// # Errors
    /// The errors of [`Self::has_files`], and [`Error::Table`].
    pub async fn imports_files_after_loss(
        &self,
        group: &FeatureGroup,
        table: Option<&OfflineTable>,
    ) -> Result<bool, Error> {
        let Some(table) = table else {
            return self.has_file(group, |path| is_data_file(path) && !is_granary_file_name(name_of(path))).await;
        };
        let (waiting, refused) = table.preview_import().await?;
        Ok(waiting > 0
            || refused.iter().any(|(_, reason)| [IMPORTED_BEFORE, REFUSED_BEFORE].contains(&reason.as_str())))
    }
}

/// Sorts files that are committed together by their modification times, and returns their import stamps in that order,
/// so that the newer of two corrections wins. Each stamp is a whole microsecond, as `write_time` is. It is later than
/// the clock, than `latest`, the latest write stamp in the table, and than the write times in the files themselves.
fn assign_import_stamps(
    now_ms: u64,
    latest: WriteStamp,
    files: &mut [&ExternalFile],
) -> impl Iterator<Item = WriteStamp> + use<> {
    files.sort_by(|a, b| (a.meta.last_modified, a.path()).cmp(&(b.meta.last_modified, b.path())));
    let latest = files.iter().map(|file| file.latest_write()).fold(latest, WriteStamp::max);
    let first = (latest.0 / 1_000 + 1).max(now_ms.saturating_mul(1_000));
    (first..).map(|micros| WriteStamp(micros.saturating_mul(1_000)))
}

impl ExternalFile {
    fn path(&self) -> &str {
        self.meta.location.as_ref()
    }

    fn latest_write(&self) -> WriteStamp {
        self.write_times.as_ref().map(|period| *period.end()).unwrap_or_default()
    }

    /// Whether the log names this very file.
    fn is_same(&self, committed: &CommittedFile) -> bool {
        match committed.tags.content_crc32 {
            Some(imported) => u64::try_from(committed.size) == Ok(self.meta.size) && imported == self.content_crc32,
            None => !committed.may_differ_from(&self.meta),
        }
    }

    fn to_add(&self, imported_at: WriteStamp, ttl_seconds: Option<u64>, overwritten: Option<&CommittedFile>) -> Add {
        let (imported_at, ttl_seconds) = self.earlier_import.unwrap_or((imported_at, ttl_seconds));
        let latest_stamp = Some(imported_at.max(self.latest_write()));
        let tags = FileTags {
            imported_at: Some(imported_at),
            latest_stamp,
            added_in: None,
            latest_import: None,
            ttl_seconds: ttl_seconds.or(Some(0)),
            content_crc32: Some(self.content_crc32),
            e_tag_crc32: e_tag_crc32(&self.meta),
            markers: None,
        };
        Add {
            path: self.path().to_owned(),
            partition_values: HashMap::new(),
            size: i64::try_from(self.meta.size).unwrap_or(i64::MAX),
            modification_time: overwritten
                .map_or(self.meta.last_modified.timestamp_millis(), |file| file.next_modified_ms(&self.meta)),
            data_change: true,
            stats: Some(self.stats.clone()),
            tags: Some(tags.to_map()),
            ..Add::default()
        }
    }
}

impl RejectedFiles {
    /// The number of objects that the last scan listed; 0 if that scan left files for the next one.
    pub fn listed_objects(&self) -> usize {
        self.listed
    }

    /// The number of files that were refused, or that wait because the import is suspended. The table lacks their rows.
    pub fn files_not_imported(&self) -> u64 {
        self.report.as_ref().map_or(0, |report| report.refused_files + report.waiting_files)
    }

    /// Remembers the result of a scan of the table at `version`.
    fn update(&mut self, scan: ScanResult, version: u64) {
        // If files have been waiting since the first scan, it is not known whether an older commit removed them.
        let is_complete = scan.suspended.is_none() || scan.waiting == 0 || self.scanned_version.is_some();
        if !scan.is_partial && is_complete {
            self.scanned_version = Some(version);
        }
        self.listed = if scan.is_partial { 0 } else { scan.listed };
        match scan.is_partial {
            true => self.files.extend(scan.rejected),
            false => self.files = scan.rejected,
        }
        if self.files.len() > REJECTED_FILES_MAX {
            *self = Self { listed: self.listed, ..Self::default() };
        }
    }
}
