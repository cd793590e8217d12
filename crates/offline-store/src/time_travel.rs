//! Time travel: a table at one of its earlier versions, and the list of its versions.
//!
//! The time of a version is the one that its writer put into the commit, so a copy of a table has the same times.
//! delta-rs uses the modification times of the log's files, and answers with version 0 for any earlier time. Here the
//! result is the requested version with all its files, or an error.

use std::collections::BTreeSet;
use std::fmt;

use chrono::{DateTime, SecondsFormat};
use deltalake_core::DeltaTable;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::ObjectStoreExt;
use object_store::path::Path;
use serde::Deserialize;

use crate::log_names::{LOG_DIRECTORY, LogFileKind};
use crate::table::ancestors::Ancestry;
use crate::table::log::list_log;
use crate::{Error, OfflineTable};

const COMMITS_IN_FLIGHT: usize = 16;

/// Selects a version of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AsOf {
    /// The version with this number.
    Version(u64),
    /// The last version that was committed at or before this time, in microseconds since the Unix epoch.
    TimeMicros(i64),
}

/// A version of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableVersion {
    /// The number of its commit.
    pub number: u64,
    /// The time of the commit by its writer's clock, in microseconds since the Unix epoch. Whole milliseconds.
    pub committed_at_micros: i64,
    /// Delta's name of the operation, such as `WRITE`, if the commit has one.
    pub operation: Option<String>,
}

/// A line of a commit. Other actions than `commitInfo` are ignored.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct CommitLine {
    commit_info: Option<CommitInfo>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct CommitInfo {
    in_commit_timestamp: Option<i64>,
    timestamp: Option<i64>,
    operation: Option<String>,
}

impl OfflineTable {
    /// A handle for reading one version up to [`Self::version`], with the columns that the table had then. Reads the
    /// log from the checkpoint before that version, and looks up each file that has left the table since.
    ///
    /// # Errors
    /// [`Error::NoSuchVersion`], [`Error::TimeInFuture`], [`Error::VersionLostFile`], [`Error::VersionReplaced`], [`Error::Table`],
    /// [`Error::ObjectStore`].
    pub fn as_of(&self, as_of: AsOf) -> BoxFuture<'_, Result<Self, Error>> {
        Box::pin(async move {
            let version = self.find_version(as_of).await?;
            if version == self.version() {
                return Ok(self.clone());
            }
            // Delta's reader would log an error for a version that has left the log.
            if self.read_version(version).await?.is_none() {
                return Err(self.missing_version(as_of, Some(version)).await?);
            }
            let table = match self.load_version(version).await {
                Ok(table) if table.last_commit.is_some() => table,
                // Only a listing tells a version that has left the log from a failure of the object store.
                Err(error) if self.first_loadable(version).await?.is_some() => return Err(error),
                Ok(_) | Err(_) => return Err(self.missing_version(as_of, Some(version)).await?),
            };
            if !table.is_own_commit().await? && !self.pinned_versions().await?.contains(&version) {
                return Err(Error::VersionReplaced { version });
            }
            match table.ancestry_of(self).await? {
                Ancestry::Proven => {}
                Ancestry::Replaced => return Err(Error::VersionReplaced { version }),
                // Without a pin, a backup may have brought the version back.
                Ancestry::Expired if self.pinned_versions().await?.contains(&version) => {}
                Ancestry::Expired => return Err(self.missing_version(as_of, Some(version)).await?),
            }
            match table.find_lost_file(self).await? {
                Some(file) => Err(Error::VersionLostFile { version, file, newest: self.version() }),
                None => Ok(table),
            }
        })
    }

    /// The last `count_max` versions up to `as_of` that are still in the log, the newest first.
    ///
    /// # Errors
    /// [`Error::NoSuchVersion`], [`Error::TimeInFuture`], [`Error::Table`], [`Error::ObjectStore`].
    pub fn versions(&self, as_of: AsOf, count_max: usize) -> BoxFuture<'_, Result<Vec<TableVersion>, Error>> {
        Box::pin(async move {
            let last = self.find_version(as_of).await?;
            let first = self.last_erasure().await?.unwrap_or(0);
            let reads = (first..=last).rev().take(count_max).map(|number| self.read_version(number));
            let (mut reads, mut versions) = (stream::iter(reads).buffered(COMMITS_IN_FLIGHT), Vec::new());
            while let Some(version) = reads.try_next().await? {
                let Some(version) = version else {
                    // The commits before the first checkpoint are useless without those that have left the log.
                    let Some(oldest) = self.first_loadable(last).await? else {
                        return Err(self.missing_version(as_of, Some(last)).await?);
                    };
                    versions.retain(|version: &TableVersion| version.number >= oldest);
                    break;
                };
                versions.push(version);
            }
            Ok(versions)
        })
    }

    pub(crate) async fn load_version(&self, version: u64) -> Result<Self, Error> {
        let mut delta = DeltaTable::new(self.delta.log_store());
        delta.load_version(version).await?;
        Self::of_loaded(&self.group, delta, &self.warehouse).await
    }

    /// The number of a version up to the loaded one. The version may have left the log.
    async fn find_version(&self, as_of: AsOf) -> Result<u64, Error> {
        let found = match as_of {
            AsOf::Version(number) => Some(number),
            AsOf::TimeMicros(time) if time > self.warehouse.runtime().now_micros() => {
                return Err(Error::TimeInFuture { requested: as_of.to_string(), newest: self.version() });
            }
            AsOf::TimeMicros(time) => self.last_version_at(time).await?,
        };
        // The log has earlier versions until a purge has ended, and after a backup was copied over the table.
        let first = self.last_erasure().await?.unwrap_or(0);
        match found {
            Some(number) if (first..=self.version()).contains(&number) => Ok(number),
            _ => Err(self.missing_version(as_of, found).await?),
        }
    }

    /// The error for a version that cannot be read, which names the versions that can. Lists the whole log.
    async fn missing_version(&self, as_of: AsOf, number: Option<u64>) -> Result<Error, Error> {
        let oldest = self.first_loadable(self.version()).await?.unwrap_or(self.version());
        let erasure = self.last_erasure().await?;
        let oldest = oldest.max(erasure.unwrap_or(0));
        if number.is_none_or(|number| number < oldest) && erasure == Some(oldest) {
            return Ok(Error::VersionErased { requested: as_of.to_string(), oldest });
        }
        let mut ends = Vec::new();
        for number in [oldest, self.version()] {
            let time = self.read_version(number).await?.map(|version| time_text(version.committed_at_micros));
            ends.push(time.map_or_else(|| number.to_string(), |time| format!("{number} ({time})")));
        }
        Ok(Error::NoSuchVersion { requested: as_of.to_string(), existing: ends.join(" to ") })
    }

    /// A binary search that decides one bit of the number after the other. Writers' clocks differ, so times may be out
    /// of order. The search then still reads the same commits, and finds the same version, after the table has grown.
    async fn last_version_at(&self, time_micros: i64) -> Result<Option<u64>, Error> {
        let mut found = 0;
        for bit in (0..u64::BITS).rev() {
            let candidate = found | (1 << bit);
            if candidate > self.version() {
                continue;
            }
            // A commit that has left the log counts as early enough. The search then goes past the commits that a pin
            // has kept before it, and finds no version rather than a wrong one.
            let version = self.read_version(candidate).await?;
            if version.is_none_or(|version| version.committed_at_micros <= time_micros) {
                found = candidate;
            }
        }
        let version = self.read_version(found).await?;
        Ok(version.filter(|version| version.committed_at_micros <= time_micros).map(|version| version.number))
    }

    /// The first version from which on all up to `last` can be loaded: version 0 or a checkpoint, with all commits
    /// since. `None` if `last` cannot be loaded. Lists the whole log.
    async fn first_loadable(&self, last: u64) -> Result<Option<u64>, Error> {
        let (mut commits, mut checkpoints) = (BTreeSet::new(), BTreeSet::from([0]));
        let mut files = list_log(&self.delta.object_store(), 0);
        while let Some(file) = files.try_next().await? {
            match file.kind {
                LogFileKind::Commit => drop(commits.insert(file.version)),
                LogFileKind::Checkpoint => drop(checkpoints.insert(file.version)),
                LogFileKind::Other => {}
            }
        }
        let first_commit = (0..=last).rev().take_while(|number| commits.contains(number)).last();
        Ok(first_commit.and_then(|first| checkpoints.range(first..=last).next().copied()))
    }

    /// `None` if the commit is not in the log. One without a time has the modification time of its file.
    ///
    /// # Errors
    /// [`Error::ObjectStore`].
    pub async fn read_version(&self, number: u64) -> Result<Option<TableVersion>, Error> {
        let path = Path::from(format!("{LOG_DIRECTORY}/{number:020}.json"));
        let file = match self.delta.object_store().get(&path).await {
            Ok(file) => file,
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let modified_ms = file.meta.last_modified.timestamp_millis();
        let info_of = |line: &[u8]| serde_json::from_slice::<CommitLine>(line).ok()?.commit_info;
        let info = file.bytes().await?.split(|byte| *byte == b'\n').find_map(info_of).unwrap_or_default();
        let time_ms = info.in_commit_timestamp.or(info.timestamp).unwrap_or(modified_ms);
        Ok(Some(TableVersion { number, committed_at_micros: time_ms.saturating_mul(1_000), operation: info.operation }))
    }
}

impl fmt::Display for AsOf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version(number) => write!(f, "version={number}"),
            Self::TimeMicros(time) => write!(f, "time={}", time_text(*time)),
        }
    }
}

fn time_text(micros: i64) -> String {
    let time = DateTime::from_timestamp_micros(micros);
    time.map_or_else(|| micros.to_string(), |time| time.to_rfc3339_opts(SecondsFormat::AutoSi, true))
}
