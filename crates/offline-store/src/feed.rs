//! A table's feed of changes: which rows have come and gone since a position (`docs/internals/adr/0065-feed-of-changes.md`).
//!
//! The feed is no object of its own. Offsets order the events of the change logs, the load history orders loads and
//! erasures, and each file has the version that has added it. So a position outlives optimizations and the log.

use std::ops::Range;

use futures::future::BoxFuture;

use crate::file_tags::FileTags;
use crate::{Error, FeedPosition, LoadHistory, LoadPosition, OfflineTable, PastLoad};

/// The changes after a position.
#[derive(Debug, Clone, Default)]
pub struct Changes {
    /// The files that may have later rows.
    pub files: Vec<String>,
    /// [`LoadHistory::overlapping`].
    pub overlapping_loads: Vec<String>,
    /// The event times of the rows that were erased, in microseconds.
    pub erased: Vec<Range<i64>>,
}

impl LoadHistory {
    /// The streams of the loads that had begun at a position, and were committed after it.
    pub fn overlapping(&self, position: LoadPosition) -> Vec<String> {
        let overlaps = |load: &&PastLoad| {
            load.document > position.documents && load.write_times_us.start * 1_000 <= position.stamp
        };
        self.loads.iter().filter(overlaps).map(PastLoad::stream).collect()
    }
}

impl OfflineTable {
    /// The position of the loaded version.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn feed_position(&self) -> BoxFuture<'_, Result<FeedPosition, Error>> {
        Box::pin(async move {
            let files = self.delta.snapshot()?.log_data();
            let stamp = files.iter().filter_map(|file| FileTags::of(&file).latest_stamp).max().unwrap_or_default();
            Ok(FeedPosition {
                version: self.version(),
                offsets: self.transactions().await?.offsets(),
                loads: LoadPosition { documents: self.load_documents().await?, stamp: stamp.0.cast_signed() },
                loss_accepted_at_ms: self.loss_accepted_at_ms()?,
            })
        })
    }

    /// The changes from a position to the loaded version; `None` if the table has lost history since.
    ///
    /// # Errors
    /// Those of [`Self::load_history`].
    pub fn changes_since<'a>(&'a self, position: &'a FeedPosition) -> BoxFuture<'a, Result<Option<Changes>, Error>> {
        Box::pin(async move {
            if self.loss_accepted_at_ms()? != position.loss_accepted_at_ms {
                return Ok(None);
            }
            let files = self.paths_with(|tags| tags.added_in > Some(position.version))?;
            let documents = position.loads.documents + 1..=self.load_documents().await?;
            if documents.is_empty() {
                return Ok(Some(Changes { files, ..Changes::default() }));
            }
            let history = self.clone().load_history().await?;
            let erasures = history.erasures.iter().filter(|erasure| erasure.document >= *documents.start());
            let erased = erasures.map(|erasure| erasure.event_times_us.clone()).collect();
            Ok(Some(Changes { files, overlapping_loads: history.overlapping(position.loads), erased }))
        })
    }

    /// The loads since the table had a [`Self::fingerprint`]; `None` if something else has changed the fingerprint too.
    ///
    /// # Errors
    /// Those of [`Self::load_history`].
    pub fn loads_since(&self, fingerprint: u64) -> BoxFuture<'_, Result<Option<Vec<PastLoad>>, Error>> {
        Box::pin(async move {
            let (now, history) = (self.load_documents().await?, self.clone().load_history().await?);
            let then = now.wrapping_sub(self.fingerprint().await?.wrapping_sub(fingerprint).cast_signed());
            let remembers_all = history.forgotten_until_ms == 0 || history.loads.iter().any(|it| it.document <= then);
            let is_later = |load: &PastLoad| load.document > then && load.document <= now;
            Ok(((0..=now).contains(&then) && remembers_all)
                .then(|| history.loads.into_iter().filter(is_later).collect()))
        })
    }

    /// The files of the loaded version that may have rows of a load.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn files_since(&self, write_time_us: i64) -> Result<Vec<String>, Error> {
        self.paths_with(|tags| tags.latest_stamp.is_none_or(|stamp| stamp.micros() >= write_time_us))
    }

    fn paths_with(&self, is_wanted: impl Fn(FileTags) -> bool) -> Result<Vec<String>, Error> {
        let files = self.delta.snapshot()?.log_data();
        Ok(files.iter().filter(|file| is_wanted(FileTags::of(file))).map(|file| file.path().into_owned()).collect())
    }
}
