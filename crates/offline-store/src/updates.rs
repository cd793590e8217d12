//! The period in which other Delta writers have changed or removed rows, which a table of version 0.1.0 may have recorded.
//!
//! The earlier rows are gone, and new values may have the write times of the earlier values. So nothing can tell what was known
//! before, and a revert cannot take the change back. After a `RESTORE` or a `MERGE`, acknowledged writes may be undone too, so
//! all joins, reverts and the retention wait. Both end when a user accepts the loss.

use futures::future::BoxFuture;
use granary_types::EventTime;

use crate::{Error, OfflineTable};

/// The table property with which a user of 0.1.0 has accepted the updates up to a time, in milliseconds since the Unix epoch.
const ACCEPTED_PROPERTY: &str = "granary.updatesAcceptedUntil";
/// The application transactions with the times of [`Updates`].
const FIRST: &str = "granary.log.firstUpdateAt";
const LAST: &str = "granary.log.lastUpdateAt";
const LAST_UNDO: &str = "granary.log.lastUndoAt";

/// The period in which other Delta writers have changed or removed rows, in milliseconds since the Unix epoch by their clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Updates {
    first_ms: i64,
    last_ms: i64,
    /// The time of the last update that may have undone acknowledged writes; 0 for none.
    last_undo_ms: i64,
}

impl Updates {
    /// Checks that no update may have undone acknowledged writes in the table of `group`.
    ///
    /// # Errors
    /// [`Error::WritesUndone`].
    pub fn check_nothing_undone(self, group: &str) -> Result<(), Error> {
        if self.last_undo_ms == 0 {
            return Ok(());
        }
        Err(Error::WritesUndone { group: group.to_owned() })
    }

    /// Checks that the table of `group` has the values that were known at a cut-off.
    ///
    /// # Errors
    /// [`Error::ValuesReplaced`].
    pub fn check_known_at(self, group: &str, cut_off: EventTime) -> Result<(), Error> {
        self.check_none_between(group, cut_off.micros(), i64::MAX)
    }

    /// Checks that no update can lie in a period, which is in microseconds since the Unix epoch and excludes its end.
    ///
    /// # Errors
    /// [`Error::ValuesReplaced`].
    pub fn check_none_between(self, group: &str, from_us: i64, until_us: i64) -> Result<(), Error> {
        if from_us.div_euclid(1_000) > self.last_ms || until_us <= self.first_ms.saturating_mul(1_000) {
            return Ok(());
        }
        Err(Error::ValuesReplaced { group: group.to_owned(), last_ms: self.last_ms })
    }

    /// The part of the period that is later than a time.
    fn after(self, time_ms: i64) -> Option<Self> {
        (self.last_ms > time_ms).then(|| Self {
            first_ms: self.first_ms.max(time_ms + 1),
            last_undo_ms: if self.last_undo_ms > time_ms { self.last_undo_ms } else { 0 },
            ..self
        })
    }
}

impl OfflineTable {
    /// The updates up to the loaded version that no user has accepted.
    ///
    /// # Errors
    /// [`Error::Table`], [`Error::ObjectStore`].
    pub fn unaccepted_updates(&self) -> BoxFuture<'_, Result<Option<Updates>, Error>> {
        Box::pin(async move {
            let accepted = self.delta.snapshot()?.metadata().configuration().get(ACCEPTED_PROPERTY);
            let accepted_ms =
                accepted.and_then(|text| text.parse().ok()).max(self.loss_accepted_at_ms()?.map(u64::cast_signed));
            let transactions = self.transactions().await?;
            let [first_ms, last_ms, last_undo_ms] =
                [FIRST, LAST, LAST_UNDO].map(|it| transactions.get(it).unwrap_or(0));
            Ok(Updates { first_ms, last_ms, last_undo_ms }.after(accepted_ms.unwrap_or(0)))
        })
    }
}
