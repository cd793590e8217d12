//! Reads the files of a table to find damage, all at once or slowly, and keeps the result in the warehouse.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use granary_types::FeatureGroup;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt};
use serde::{Deserialize, Serialize};

use crate::file_tags::FileTags;
use crate::log_names::LOG_DIRECTORY;
use crate::parquet_reader::{ReadError, content_crc32};
use crate::seal::is_sealed;
use crate::{DataFile, Error, OfflineTable, Warehouse};

const DIRECTORY: &str = "verifications";
const FILES_IN_FLIGHT: usize = 8;
const SCRUB_BYTES_PER_SECOND: f64 = (8 << 20) as f64;
/// What the requests for a file count as, beside its bytes.
const FILE_COST_BYTES: u64 = 512 << 10;
/// A scrub stores its progress after this many bytes.
const SCRUB_STEP_BYTES: u64 = 1 << 30;

/// What is known about the bytes of a table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verification {
    /// When the last pass over all files has ended, in milliseconds since the Unix epoch.
    pub verified_at_ms: Option<u64>,
    /// The paths below the table of the files that are gone or damaged.
    pub damaged_files: BTreeSet<String>,
    /// The last file that an unfinished scrub has read.
    scrubbed_until: Option<String>,
}

/// The result of [`OfflineTable::verify`].
#[derive(Debug, Clone, Default)]
pub struct VerifySummary {
    /// The data files of the table.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
    /// Of these files only the footer could be checked.
    pub files_without_checksums: u64,
    /// The files that are gone or damaged, below the table.
    pub damaged_files: BTreeSet<Path>,
}

/// The stored verifications of all tables, as they were last read.
#[derive(Debug, Default)]
pub struct Verifications(HashMap<String, (ObjectMeta, Verification)>);

impl Verifications {
    /// That of a group's table, if it has one.
    pub fn of(&self, group: &FeatureGroup) -> Option<&Verification> {
        self.0.get(&document_name(group)).map(|(_, verification)| verification)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Finding {
    Intact,
    NoChecksums,
    Damaged,
}

fn document_name(group: &FeatureGroup) -> String {
    format!("{}-{}", group.id, group.created_at_ms)
}

impl OfflineTable {
    /// Reads all data files of the loaded version, and stores the result. `progress` is called after each file.
    ///
    /// # Errors
    /// [`Error::ObjectStore`], [`Error::Table`], [`Error::LogReplaced`].
    pub fn verify<'a>(&'a mut self, progress: &'a (dyn Fn() + Sync)) -> BoxFuture<'a, Result<VerifySummary, Error>> {
        Box::pin(async move {
            let files = self.files_with_checksums()?;
            let checks: Vec<_> = files.iter().map(|(file, crc32)| self.verify_file(file, *crc32)).collect();
            let findings = stream::iter(checks).buffered(FILES_IN_FLIGHT).inspect(|_| progress());
            let findings: Vec<Finding> = findings.try_collect().await?;
            let with =
                |finding| files.iter().zip(&findings).filter(move |(_, it)| **it == finding).map(|(it, _)| &it.0);
            let damaged = with(Finding::Damaged).map(|file| file.location.clone()).collect();
            let summary = VerifySummary {
                files: files.len() as u64,
                bytes: files.iter().map(|(file, _)| file.bytes).sum(),
                files_without_checksums: with(Finding::NoChecksums).count() as u64,
                damaged_files: self.still_in_table(damaged).await?,
            };
            let verification = Verification {
                verified_at_ms: Some(self.warehouse.runtime().now_millis()),
                damaged_files: summary.damaged_files.iter().map(Path::to_string).collect(),
                scrubbed_until: None,
            };
            self.warehouse.put_verification(&self.group, &verification).await?;
            Ok(summary)
        })
    }

    /// Slowly reads the files after those that were scrubbed last.
    async fn scrub(&mut self, verification: &mut Verification) -> Result<(), Error> {
        let (after, mut budget, mut damaged) = (verification.scrubbed_until.take(), SCRUB_STEP_BYTES, BTreeSet::new());
        let mut files = self.files_with_checksums()?;
        files.retain(|(file, _)| Some(file.location.as_ref()) > after.as_deref());
        files.sort_by(|(one, _), (other, _)| one.location.as_ref().cmp(other.location.as_ref()));
        for (file, crc32) in files {
            let finding = self.verify_file(&file, crc32).await?;
            damaged.extend((finding == Finding::Damaged).then(|| file.location.clone()));
            let cost = FILE_COST_BYTES + if finding == Finding::NoChecksums { 0 } else { file.bytes };
            self.warehouse.runtime().sleep(Duration::from_secs_f64(cost as f64 / SCRUB_BYTES_PER_SECOND)).await;
            budget = budget.saturating_sub(cost);
            if budget == 0 {
                verification.scrubbed_until = Some(file.location.into());
                break;
            }
        }
        let until = verification.scrubbed_until.as_ref();
        verification.damaged_files.retain(|path| Some(path) <= after.as_ref() || until.is_some_and(|it| path > it));
        verification.damaged_files.extend(self.still_in_table(damaged).await?.into_iter().map(String::from));
        Ok(())
    }

    /// The data files, each with the checksum of its import if another program wrote it.
    fn files_with_checksums(&self) -> Result<Vec<(DataFile, Option<u32>)>, Error> {
        let views = self.delta.snapshot()?.log_data();
        Ok(self.data_files()?.into_iter().zip(views.iter().map(|view| FileTags::of(&view).content_crc32)).collect())
    }

    pub(crate) async fn verify_file(&self, file: &DataFile, imported_crc32: Option<u32>) -> Result<Finding, Error> {
        let Some((meta, footer)) = self.open_as_logged(file).await? else { return Ok(Finding::Damaged) };
        if imported_crc32.is_none() && !is_sealed(footer.metadata()) {
            return Ok(Finding::NoChecksums);
        }
        match content_crc32(&self.delta.object_store(), &meta).await {
            Ok(crc32) if imported_crc32.is_none_or(|imported| imported == crc32) => Ok(Finding::Intact),
            Err(ReadError::Store(error)) if error.damaged_path().is_none() => Err(error),
            _ => Ok(Finding::Damaged),
        }
    }

    /// A purge or a vacuum may have deleted files while they were read.
    async fn still_in_table(&mut self, paths: BTreeSet<Path>) -> Result<BTreeSet<Path>, Error> {
        if paths.is_empty() {
            return Ok(paths);
        }
        self.refresh().await?;
        Ok(self.data_files()?.into_iter().map(|file| file.location).filter(|path| paths.contains(path)).collect())
    }
}

impl Warehouse {
    /// Goes on with the scrub of a group's table for some minutes, and stores the result. Returns whether it has ended.
    ///
    /// # Errors
    /// [`Error::ObjectStore`], [`Error::Table`], [`Error::LogReplaced`].
    pub fn scrub<'a>(&'a self, group: &'a FeatureGroup) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            let mut verification = self.verification(group).await?;
            let scrub = async {
                match self.existing_table(group).await? {
                    Some(mut table) => table.scrub(&mut verification).await,
                    None => {
                        verification = Verification::default();
                        Ok(())
                    }
                }
            };
            if let Err(error) = scrub.await {
                let path = error.damaged_path().and_then(|path| Some(path[path.rfind(LOG_DIRECTORY)?..].to_owned()));
                verification.damaged_files.insert(path.ok_or(error)?);
                verification.scrubbed_until = None;
            }
            let has_ended = verification.scrubbed_until.is_none();
            if has_ended {
                verification.verified_at_ms = Some(self.runtime().now_millis());
            }
            self.put_verification(group, &verification).await?;
            Ok(has_ended)
        })
    }

    /// What the last verification or scrub of a group's table has found.
    ///
    /// # Errors
    /// [`Error::ObjectStore`].
    pub async fn verification(&self, group: &FeatureGroup) -> Result<Verification, Error> {
        self.read_verification(&self.verification_path(group)?).await
    }

    /// Reads the verifications that have changed. Makes one request if none has.
    ///
    /// # Errors
    /// [`Error::ObjectStore`].
    pub async fn update_verifications(&self, known: &mut Verifications) -> Result<(), Error> {
        let directory = self.private_directory()?.join(DIRECTORY);
        let listed: Vec<ObjectMeta> = self.object_store().list(Some(&directory)).try_collect().await?;
        let mut now = HashMap::new();
        for meta in listed {
            let name = meta.location.filename().unwrap_or_default().to_owned();
            let verification = match known.0.get(&name) {
                Some((before, verification)) if *before == meta => verification.clone(),
                _ => self.read_verification(&meta.location).await?,
            };
            now.insert(name, (meta, verification));
        }
        known.0 = now;
        Ok(())
    }

    /// For files that have left the table.
    pub(crate) async fn forget_damage(&self, group: &FeatureGroup, files: &BTreeSet<Path>) -> Result<(), Error> {
        let mut verification = self.verification(group).await?;
        for file in files {
            verification.damaged_files.remove(file.as_ref());
        }
        self.put_verification(group, &verification).await
    }

    /// For a table that is dropped.
    pub(crate) async fn delete_verification(&self, group: &FeatureGroup) -> Result<(), Error> {
        match self.object_store().delete(&self.verification_path(group)?).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// A document that is damaged itself makes the next scrub due.
    async fn read_verification(&self, path: &Path) -> Result<Verification, Error> {
        match self.object_store().get(path).await {
            Err(object_store::Error::NotFound { .. }) => Ok(Verification::default()),
            found => Ok(serde_json::from_slice(&found?.bytes().await?).unwrap_or_default()),
        }
    }

    async fn put_verification(&self, group: &FeatureGroup, verification: &Verification) -> Result<(), Error> {
        let json = serde_json::to_vec(verification).expect("it is JSON");
        self.object_store().put(&self.verification_path(group)?, json.into()).await?;
        Ok(())
    }

    fn verification_path(&self, group: &FeatureGroup) -> Result<Path, Error> {
        Ok(self.private_directory()?.join(DIRECTORY).join(document_name(group)))
    }
}
