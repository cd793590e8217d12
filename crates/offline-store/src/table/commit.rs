//! Commits the files of a flush together with the change-log offsets that they reach, in one table version.
//!
//! A stream's offset is a Delta application transaction: its id is the stream's id, its version is the last sequence
//! number. Each commit reads the offsets from the newest version, goes on only if each is the
//! one that the caller read, commits on exactly that version, and reads the offsets again after a conflict (CP-1). If
//! the outcome of a commit is unknown (a timeout, a connection that broke), it is looked up, and the commit is never
//! repeated. Only a caller that has read the offsets again may make a second one.

use std::collections::HashMap;

use deltalake_core::DeltaTableError;
use deltalake_core::kernel::transaction::{CommitData, PROTOCOL, TransactionError};
use deltalake_core::kernel::{Action, Transaction};
use deltalake_core::logstore::CommitOrBytes;
use futures::future::BoxFuture;
use granary_types::StreamId;
use granary_types::invariants::{Invariant, check};
use granary_types::mutants::{Mutant, is_planted};

use crate::file_tags::tag_new_files;
use crate::table::append_operation;
use crate::{Error, OfflineTable, WrittenFile};

/// The commit info of a commit that moves offsets without adding files: the events that it skips.
const HISTORY_LOST: &str = "granary.historyLost";

/// The change of one stream's offset by a commit: a compare-and-set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OffsetMove {
    /// The stream.
    pub stream: StreamId,
    /// The committed offset after which the files hold the group's events.
    pub expected: u64,
    /// The offset after the commit, up to which the files hold the group's events. Higher than `expected`.
    pub new: u64,
}

/// The outcome of [`OfflineTable::append`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitOutcome {
    /// The files and offsets are committed as this table version.
    Committed(u64),
    /// Every stream has reached its new offset. The same events were committed before, by another compactor, or by a
    /// commit whose response was lost. The files are orphans, unless that commit was this one.
    AlreadyCommitted,
    /// The offset of a stream is not the expected one. Read the offsets and start again. The files are orphans.
    Conflict,
}

impl OfflineTable {
    /// Commits files together with the offsets that they reach: all or nothing, and only if each stream has its
    /// expected offset.
    ///
    /// # Errors
    /// [`Error::Table`] and [`Error::ObjectStore`] if the log cannot be reached. The commit may have been made then,
    /// and only the offsets show it. [`Error::Busy`] if other commits came first in every attempt.
    pub fn append<'a>(
        &'a mut self,
        files: &'a [WrittenFile],
        moves: &'a [OffsetMove],
    ) -> BoxFuture<'a, Result<CommitOutcome, Error>> {
        Box::pin(async move {
            let attempts = self.warehouse.settings().commit_attempts_max;
            let streams: Vec<StreamId> = moves.iter().map(|offset| offset.stream).collect();
            // A commit lists the log itself, and is made only directly after the followed version.
            let fits_loaded = check_offsets(&self.loaded_offsets(&streams).await?, moves).is_none();
            for attempt in 0..attempts {
                if (attempt > 0 || !fits_loaded)
                    && let Some(outcome) = check_offsets(&self.offsets(&streams).await?, moves)
                    && !is_planted(Mutant::CommitsBlindly)
                {
                    return Ok(outcome);
                }
                match self.commit(files, moves).await {
                    Ok(version) => return Ok(CommitOutcome::Committed(version)),
                    Err(Error::Table(error)) if is_conflict(&error) => {
                        tracing::debug!(%error, table = %self.url(), "another commit came first");
                    }
                    Err(Error::Table(error)) => return self.resolve_unknown_outcome(&streams, moves, error).await,
                    Err(error) => return Err(error),
                }
            }
            Err(Error::Busy { attempts })
        })
    }

    /// Moves offsets past events that the table has lost, because an operator accepted the loss. The commit lists them
    /// in its `granary.historyLost`.
    ///
    /// # Errors
    /// The errors of [`Self::append`].
    pub async fn accept_data_loss(&mut self, moves: &[OffsetMove]) -> Result<CommitOutcome, Error> {
        self.append(&[], moves).await
    }

    /// The offset of a stream in the loaded version; 0 if it has none. `stream` is as in the column `granary_stream`.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub async fn loaded_offset(&self, stream: &str) -> Result<u64, Error> {
        Ok(self.transaction_version(stream).await?.unwrap_or(0).cast_unsigned())
    }

    /// The offsets in the version that was loaded or [followed](Self::follow_flushes); 0 for a stream that has none.
    ///
    /// # Errors
    /// Those of [`Self::offsets`].
    pub async fn loaded_offsets(&mut self, streams: &[StreamId]) -> Result<HashMap<StreamId, u64>, Error> {
        let (transactions, mut offsets) = (self.followed_transactions().await?, HashMap::new());
        for stream in streams {
            let now = transactions.get(&stream.to_string()).and_then(|version| version.try_into().ok()).unwrap_or(0);
            let before = self.read_offsets.entry(*stream).or_default();
            let detail = || format!("offset of stream {stream} went from {before} to {now}");
            if !check(Invariant::OffsetsMonotone, now >= *before, detail) {
                return Err(Error::OffsetRetreated { stream: stream.to_string(), from: *before, to: now });
            }
            *before = now;
            offsets.insert(*stream, now);
        }
        Ok(offsets)
    }

    async fn commit(&self, files: &[WrittenFile], moves: &[OffsetMove]) -> Result<u64, Error> {
        self.check_knows_drops()?;
        let lost = moves.iter().map(|lost| format!("{}: {} to {}", lost.stream, lost.expected + 1, lost.new));
        let lost: Option<Vec<String>> = files.is_empty().then(|| lost.collect());
        let metadata = lost.into_iter().map(|lost| (HISTORY_LOST.to_owned(), lost.into()));
        let transactions = moves.iter().map(|offset| {
            let version = i64::try_from(offset.new).expect("a stream never has 2^63 events");
            Transaction::new(offset.stream, version)
        });
        let mut actions: Vec<Action> = files.iter().map(|file| Action::Add(file.to_add())).collect();
        tag_new_files(&mut actions, self.followed_version() + 1);
        actions.extend(self.checksum_actions(&*self.followed_transactions().await?, false));
        self.write_next(CommitData::new(actions, append_operation(), metadata.collect(), transactions.collect())).await
    }

    /// Makes the commit after the followed version, and no other. Returns its version.
    async fn write_next(&self, commit: CommitData) -> Result<u64, Error> {
        self.check_owner()?;
        // After an erasure, the name of an old commit is free again.
        let (is_newest, version) = (self.later_log_files().await?.is_empty(), self.followed_version() + 1);
        // A flush that was followed is Granary's.
        if is_newest && self.last_flush.is_none() {
            self.check_writer().await?;
        }
        let write = async {
            if !is_newest {
                return Err(TransactionError::VersionAlreadyExists(version).into());
            }
            PROTOCOL.can_commit(self.delta.snapshot()?, &commit.actions, &commit.operation)?;
            let bytes = CommitOrBytes::LogBytes(commit.get_bytes()?);
            Ok::<_, DeltaTableError>(
                self.delta.log_store().write_commit_entry(version, bytes, Default::default()).await?,
            )
        };
        Ok(write.await.map(|()| version)?)
    }

    /// Reads the offsets after an error that does not say whether the commit was made.
    async fn resolve_unknown_outcome(
        &mut self,
        streams: &[StreamId],
        moves: &[OffsetMove],
        error: DeltaTableError,
    ) -> Result<CommitOutcome, Error> {
        tracing::warn!(%error, table = %self.url(), "outcome of a commit is unknown, reading the offsets");
        match check_offsets(&self.offsets(streams).await?, moves) {
            Some(outcome) => Ok(outcome),
            None => Err(error.into()),
        }
    }
}

/// The outcome of an append according to the offsets, or `None` if the commit may be tried.
fn check_offsets(offsets: &HashMap<StreamId, u64>, moves: &[OffsetMove]) -> Option<CommitOutcome> {
    let committed = |stream: &StreamId| offsets.get(stream).copied().unwrap_or(0);
    if !moves.is_empty() && moves.iter().all(|offset| committed(&offset.stream) >= offset.new) {
        return Some(CommitOutcome::AlreadyCommitted);
    }
    let is_expected =
        moves.iter().all(|offset| committed(&offset.stream) == offset.expected && offset.new > offset.expected);
    (!is_expected).then_some(CommitOutcome::Conflict)
}

/// Whether another commit came first, so that this one was certainly not made.
pub(crate) fn is_conflict(error: &DeltaTableError) -> bool {
    matches!(
        error,
        DeltaTableError::VersionAlreadyExists(_)
            | DeltaTableError::Transaction {
                source: TransactionError::CommitConflict(_)
                    | TransactionError::VersionAlreadyExists(_)
                    | TransactionError::MaxCommitAttempts(_)
            }
    )
}

/// The moves of a table's offsets past the events that it has lost; none if it is intact. `trimmed` has the last event of the
/// table's group that each stream has trimmed, and must have been read before the table. `table` is `None` if it does not exist.
///
/// # Errors
/// [`Error::Table`].
pub async fn lost_events(table: Option<&OfflineTable>, trimmed: &[(StreamId, u64)]) -> Result<Vec<OffsetMove>, Error> {
    let mut lost = Vec::new();
    for &(stream, new) in trimmed {
        let expected = match table {
            Some(table) => table.loaded_offset(&stream.to_string()).await?,
            None => 0,
        };
        lost.extend((expected < new).then_some(OffsetMove { stream, expected, new }));
    }
    Ok(lost)
}
