//! The load history: which loads a table has had, and from which files.
//!
//! It is one JSON document that is never changed. A load writes a new document, and its commit sets an application
//! transaction to that document's number. So history and rows change together, also in a table that is restored from a
//! copy, and the log does not grow with the number of files. The document has hashes and no paths, because a path may
//! contain a record identifier.

use std::collections::HashSet;
use std::ops::Range;

use deltalake_core::kernel::{Action, Transaction};
use futures::TryStreamExt;
use futures::future::BoxFuture;
use granary_types::Slot;
use object_store::ObjectStoreExt;
use object_store::path::Path;
use serde::{Deserialize, Serialize};

use super::runs::RunLog;
use crate::blocking::run_blocking;
use crate::table::append_operation;
use crate::{Error, NOT_SERVED, OfflineTable};

const DIRECTORY: &str = "_granary/loads";
/// The application transaction whose version is the number of the present document.
pub(crate) const TRANSACTION: &str = "granary.loads";
/// The low bits of a document's number are random, so that concurrent loads write different documents. The others count
/// the documents.
const RANDOM_BITS: u32 = 30;
/// A scheduled view needs its last loads only to learn the outcome of a commit.
const RUN_LOADS_MAX: usize = 32;
/// The most online loads whose stages are kept after their files are forgotten.
const OLDER_LOADS_MAX: usize = 10_000;
/// Beyond so many erasures, the oldest two are combined.
const ERASURES_MAX: usize = 100;

/// The most recent loads of a table.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct LoadHistory {
    /// The oldest first. Together they have at most [`Self::FILES_MAX`] files.
    pub loads: Vec<PastLoad>,
    /// Loads up to this time may be missing, in milliseconds since the Unix epoch. 0 if none is.
    pub forgotten_until_ms: u64,
    /// Online loads from before `loads`, without their files. Only their stages are still needed.
    pub older_loads: Vec<PastLoad>,
    /// Stages up to this stamp may be missing.
    pub stages_forgotten_until: Option<i64>,
    /// The erasures that have found rows, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) erasures: Vec<PastErasure>,
    /// Empty unless the table is that of a scheduled view.
    #[serde(default, skip_serializing_if = "RunLog::is_empty")]
    pub runs: RunLog,
    /// The number of the document; 0 before the first load.
    #[serde(skip)]
    pub(super) number: i64,
}

/// A load whose files are committed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PastLoad {
    /// Unique in the history.
    pub id: String,
    /// When it was committed, in milliseconds since the Unix epoch. That is after the write times of the rows in this commit.
    pub loaded_at_ms: u64,
    /// The write times of its rows, in microseconds since the Unix epoch.
    pub write_times_us: Range<i64>,
    /// Whether it is a merge.
    pub is_merge: bool,
    /// The number of rows that it has added to the table.
    pub rows: u64,
    /// The newest event time of these rows, in microseconds since the Unix epoch.
    pub newest_event_us: Option<i64>,
    /// How far it has come.
    pub state: LoadState,
    /// The stages that the online store has got, ascending.
    pub stages: Vec<LoadStage>,
    /// Whether a revert has taken back some of its rows before it was complete. It then cannot be completed.
    pub is_reverted: bool,
    /// The principal that has committed it.
    pub principal: Option<String>,
    /// The number of features that the group had, with the dropped features.
    pub features: usize,
    /// The number of the dropped features among them.
    pub dropped_features: usize,
    /// The input, at least one file.
    pub files: Vec<LoadedFile>,
    /// For an online load, a checksum of the rows, by which a repetition can tell whether it has the same.
    pub fingerprint: Option<u32>,
    /// [`OfflineTable::last_erasure`] at its commit.
    pub last_erasure: Option<u64>,
    /// A random number of the call that has committed the load.
    pub call: u64,
    /// The first document of the load history that has had the load, counted from 1. 0 for a load of version 0.1.0.
    #[serde(default)]
    pub document: i64,
}

/// The rows that one or more erasures have found.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PastErasure {
    /// As [`PastLoad::document`].
    pub(crate) document: i64,
    pub(crate) event_times_us: Range<i64>,
}

/// A point in the progress of a load, which fills the online store in the order of slots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadStage {
    /// The slots before this one have their rows.
    pub end_slot: u16,
    /// The number of the load's records in these slots.
    pub records: u64,
    /// A stamp at which the shards had all of these rows.
    pub stamp: i64,
    /// The number of the last document without this stage. Set by [`OfflineTable::advance_load`].
    pub added_after: i64,
}

impl PastLoad {
    /// The stamp from which the online store had the load's rows of a slot; [`NOT_SERVED`] if that is not so yet.
    pub fn served_from(&self, slot: Slot) -> i64 {
        let stage = self.stages.get(self.stages.partition_point(|stage| stage.end_slot <= slot.0));
        stage.map_or(NOT_SERVED, |stage| stage.stamp)
    }

    /// The last stage, or the point before the first.
    pub fn progress(&self) -> LoadStage {
        self.stages.last().copied().unwrap_or_default()
    }

    /// The `granary_stream` of the rows in its files.
    pub fn stream(&self) -> String {
        super::stream_of(&self.id)
    }
}

/// How far a load has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LoadState {
    /// Its files are committed, and the online store may lack some of its rows.
    OnlinePending,
    /// The online store has got the newest row of each record.
    CompleteOnline,
    /// Its files have all its rows.
    CompleteOffline,
}

/// An input file of a load. Two files are the same if `content` and `partition` are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadedFile {
    /// The first half of the SHA-256 of its bytes.
    pub content: u128,
    /// A hash of the values that its path gave to features.
    pub partition: u64,
    /// A hash of its path.
    pub path: u64,
    /// The number of its rows.
    pub rows: u64,
    /// `None` for rows without a path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub row_hashes: Option<RowHashes>,
}

/// Where the hashes of one file's rows are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowHashes {
    pub(super) object: u64,
    pub(super) first: u64,
    pub(super) count: u64,
    pub(super) crc32: u32,
}

impl LoadHistory {
    /// The most files that are remembered, and so the most files of one load.
    pub const FILES_MAX: usize = 100_000;

    /// The load with this id.
    pub fn find(&self, id: &str) -> Option<&PastLoad> {
        self.loads.iter().find(|load| load.id == id)
    }

    /// The loads after the load with this [`PastLoad::call`]; all if there is none.
    pub(super) fn after(&self, call: Option<u64>) -> &[PastLoad] {
        &self.loads[self.loads.iter().position(|load| Some(load.call) == call).map_or(0, |index| index + 1)..]
    }

    /// The load with this id, if the online store may lack some of its rows.
    pub(super) fn pending(&mut self, id: &str) -> Option<&mut PastLoad> {
        self.loads.iter_mut().find(|load| load.id == id && load.state == LoadState::OnlinePending)
    }

    /// Takes back the loads and stages after a stamp, and returns these loads.
    pub(crate) fn rewind(&mut self, stamp: i64) -> Vec<PastLoad> {
        let (time_ms, mut later) = ((stamp / 1_000_000).cast_unsigned(), Vec::new());
        for loads in [&mut self.loads, &mut self.older_loads] {
            later.extend(loads.extract_if(.., |load| load.loaded_at_ms > time_ms));
            for load in loads {
                if let Some(first_later) = load.stages.iter().position(|stage| stage.stamp > stamp) {
                    load.stages.truncate(first_later);
                    load.state = LoadState::OnlinePending;
                }
            }
        }
        self.forgotten_until_ms = self.forgotten_until_ms.min(time_ms);
        later
    }

    /// The count of the document that will follow this document.
    pub(super) fn next_document(&self) -> i64 {
        (self.number >> RANDOM_BITS) + 1
    }

    /// Adds an erasure, unless it is there since the document `after`. Returns whether it was added.
    pub(crate) fn add_erasure(&mut self, event_times_us: &Range<i64>, after: i64) -> bool {
        if self.erasures.iter().any(|it| it.document > after && it.event_times_us == *event_times_us) {
            return false;
        }
        self.erasures.push(PastErasure { document: self.next_document(), event_times_us: event_times_us.clone() });
        if self.erasures.len() > ERASURES_MAX {
            let (oldest, next) = (self.erasures.remove(0).event_times_us, &mut self.erasures[0].event_times_us);
            *next = next.start.min(oldest.start)..next.end.max(oldest.end);
        }
        true
    }

    /// Adds a load, and forgets the oldest loads while there are too many files.
    pub(super) fn push(&mut self, load: PastLoad) {
        self.loads.push(load);
        let (mut files, files_max) = (0, if self.runs.is_empty() { Self::FILES_MAX } else { RUN_LOADS_MAX });
        let last_forgotten = self.loads.iter().rposition(|load| {
            files += load.files.len();
            files > files_max
        });
        for forgotten in self.loads.drain(..last_forgotten.map_or(0, |index| index + 1)) {
            self.forgotten_until_ms = self.forgotten_until_ms.max(forgotten.loaded_at_ms);
            if forgotten.state != LoadState::CompleteOffline {
                self.older_loads.push(PastLoad { files: Vec::new(), ..forgotten });
            }
        }
        // The rows that an incomplete load has not served stay in doubt forever, so such loads go last.
        self.older_loads.sort_by_key(|load| load.state == LoadState::OnlinePending);
        for load in self.older_loads.drain(..self.older_loads.len().saturating_sub(OLDER_LOADS_MAX)) {
            let end = if load.state == LoadState::CompleteOnline { load.progress().stamp } else { i64::MAX };
            self.stages_forgotten_until = self.stages_forgotten_until.max(Some(end));
        }
    }
}

/// Whether one of the loads has had the path or the content of one of these input files.
pub(super) fn has_any(loads: &[PastLoad], files: &[LoadedFile]) -> bool {
    let (paths, contents): (HashSet<_>, HashSet<_>) =
        files.iter().map(|file| (file.path, (file.content, file.partition))).collect();
    let mut others = loads.iter().flat_map(|load| &load.files);
    others.any(|file| paths.contains(&file.path) || contents.contains(&(file.content, file.partition)))
}

impl OfflineTable {
    /// Reads the load history of the loaded version, or of a newer one that it loads. If the document was lost, the
    /// history says that all loads until now are forgotten.
    ///
    /// # Errors
    /// [`Error::Table`], [`Error::ObjectStore`]; [`Error::TableMismatch`] if the document is damaged.
    pub fn load_history(&mut self) -> BoxFuture<'_, Result<LoadHistory, Error>> {
        Box::pin(async move {
            let (attempts, mut missing) = (self.warehouse.settings().commit_attempts_max, None);
            for _ in 0..attempts {
                let number = self.load_history_number().await?;
                if number == 0 {
                    return Ok(LoadHistory::default());
                }
                if missing == Some(number) && self.group.schedule.is_some() {
                    let reason = format!(
                        "the run log {} is lost: restore it, or define a new version with SINCE",
                        path_of(number)
                    );
                    return Err(Error::TableMismatch { group: self.group.id, reason });
                }
                if missing == Some(number) {
                    let forgotten_until_ms = self.warehouse.runtime().now_millis();
                    let stages_forgotten_until = Some(forgotten_until_ms.cast_signed() * 1_000_000);
                    return Ok(LoadHistory {
                        forgotten_until_ms,
                        number,
                        stages_forgotten_until,
                        ..LoadHistory::default()
                    });
                }
                match self.delta.object_store().get(&path_of(number)).await {
                    // A later load deletes the document.
                    Err(object_store::Error::NotFound { .. }) => missing = Some(number),
                    found => return self.parse_load_history(number, found?.bytes().await?).await,
                }
                self.refresh().await?;
            }
            Err(Error::Busy { attempts })
        })
    }

    /// [`Self::load_history`] with only the stages and publications that the loaded version had, so that a join of this
    /// version always has the same result.
    ///
    /// # Errors
    /// Those of [`Self::load_history`].
    pub async fn load_history_of_version(&self) -> Result<LoadHistory, Error> {
        let (number, mut history) = (self.load_history_number().await?, self.clone().load_history().await?);
        for load in history.loads.iter_mut().chain(&mut history.older_loads) {
            load.stages.retain(|stage| stage.added_after < number);
        }
        history.runs.hide_publications_after(number);
        Ok(history)
    }

    async fn parse_load_history(&self, number: i64, json: bytes::Bytes) -> Result<LoadHistory, Error> {
        let history =
            run_blocking(move || Ok(serde_json::from_slice(&json))).await?.map_err(|error| Error::TableMismatch {
                group: self.group.id,
                reason: format!("{} cannot be read: {error}", path_of(number)),
            })?;
        Ok(LoadHistory { number, ..history })
    }

    /// The loaded version's document below the table; `None` before the first load.
    pub(crate) async fn load_history_path(&self) -> Result<Option<Path>, Error> {
        let number = self.load_history_number().await?;
        Ok((number != 0).then(|| path_of(number)))
    }

    /// How many documents the load history has had up to the loaded version.
    pub(crate) async fn load_documents(&self) -> Result<i64, Error> {
        Ok(self.load_history_number().await? >> RANDOM_BITS)
    }

    /// The number of the loaded version's document.
    async fn load_history_number(&self) -> Result<i64, Error> {
        Ok(self.transaction_version(TRANSACTION).await?.unwrap_or(0))
    }

    /// Commits `actions` together with a changed history of the loaded version. Gives up if a load or an erasure comes
    /// first. The history says afterwards whether the commit was made.
    pub(crate) async fn commit_with_history(&mut self, history: LoadHistory, actions: &[Action]) -> Result<(), Error> {
        let (base, erasure) = (history.number, self.last_erasure().await?);
        let random = self.warehouse.runtime().random_id() as i64 & ((1 << RANDOM_BITS) - 1);
        let number = history.next_document() << RANDOM_BITS | random;
        let json = run_blocking(move || Ok(serde_json::to_vec(&history).expect("a history is JSON"))).await?;
        self.delta.object_store().put(&path_of(number), json.into()).await?;
        let attempts = self.warehouse.settings().commit_attempts_max;
        for _ in 0..attempts {
            let transaction = Action::Txn(Transaction::new(TRANSACTION, number));
            self.try_commit_witnessed(actions.iter().cloned().chain([transaction]).collect(), append_operation())
                .await?;
            let committed = self.load_history_number().await?;
            if committed != base || self.last_erasure().await? != erasure {
                self.delete_old_load_histories(committed).await;
                return Ok(());
            }
        }
        Err(Error::Busy { attempts })
    }

    /// Deletes the documents that can never count again, now that the document `number` is committed.
    async fn delete_old_load_histories(&self, number: i64) {
        let is_old = |path: &Path| {
            let other = path.filename().and_then(|name| name.strip_suffix(".json")?.parse::<i64>().ok());
            other.is_some_and(|other| other != number && other >> RANDOM_BITS <= number >> RANDOM_BITS)
        };
        let delete = async {
            let listing = self.delta.object_store().list(Some(&Path::from(DIRECTORY)));
            let paths: Vec<Path> = listing.map_ok(|file| file.location).try_collect().await?;
            self.delete_all(paths.into_iter().filter(is_old).collect()).await
        };
        if let Err(error) = delete.await {
            tracing::warn!(%error, table = %self.url(), "delete old load histories, the next load tries again");
        }
    }
}

fn path_of(number: i64) -> Path {
    Path::from(DIRECTORY).join(format!("{number}.json"))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::load) fn load(loaded_at_ms: u64, files: usize) -> PastLoad {
        PastLoad {
            id: loaded_at_ms.to_string(),
            loaded_at_ms,
            write_times_us: 0..1,
            is_merge: false,
            rows: 1,
            newest_event_us: None,
            stages: Vec::new(),
            state: LoadState::OnlinePending,
            is_reverted: false,
            principal: None,
            features: 2,
            dropped_features: 0,
            files: vec![LoadedFile::default(); files],
            fingerprint: None,
            last_erasure: None,
            call: 0,
            document: 0,
        }
    }

    #[test]
    fn a_slot_is_served_from_the_end_of_its_stage() {
        let stages =
            [(10, 7), (20, 9)].map(|(end_slot, stamp)| LoadStage { end_slot, stamp, ..LoadStage::default() }).into();
        let load = PastLoad { stages, ..load(1, 1) };
        assert_eq!([9, 10, 19, 20].map(|slot| load.served_from(Slot(slot))), [7, 9, 9, NOT_SERVED]);
    }

    #[test]
    fn stages_are_kept_for_longer_than_files() {
        let online = |stamp| PastLoad {
            state: LoadState::CompleteOnline,
            stages: vec![LoadStage { stamp, ..LoadStage::default() }],
            ..load(1, 1)
        };
        let mut history =
            LoadHistory { loads: (0..OLDER_LOADS_MAX as i64 + 2).map(online).collect(), ..LoadHistory::default() };
        history.loads[0].state = LoadState::OnlinePending;
        history.push(load(2, LoadHistory::FILES_MAX));
        assert_eq!((history.older_loads.len(), history.stages_forgotten_until), (OLDER_LOADS_MAX, Some(2)));
    }

    #[test]
    fn oldest_loads_are_forgotten_as_a_whole() {
        let mut history = LoadHistory::default();
        for (loaded_at_ms, files) in [(1, 2), (2, 2), (3, LoadHistory::FILES_MAX - 4), (4, 1)] {
            assert_eq!(history.forgotten_until_ms, 0);
            history.push(load(loaded_at_ms, files));
        }
        assert_eq!((history.forgotten_until_ms, history.loads.len()), (1, 3));
    }
}
