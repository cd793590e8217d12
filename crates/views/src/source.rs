//! What a repair needs from the offline table of a view's source. Times are nanoseconds since the Unix epoch.

use std::collections::BTreeMap;

use async_trait::async_trait;
use futures::future::BoxFuture;
use granary_types::{Error, ShardId};
use granary_windows::Event;

/// A sequence number in the change log of each shard, by the shard's id. A missing shard has 0.
pub type Offsets = BTreeMap<u32, u64>;

/// Takes the events of a scan, in any order. An error ends the scan.
pub type Visitor<'a> = &'a mut (dyn FnMut(TableEvent<'_>) -> Result<(), Error> + Send);

/// The source of one view.
#[async_trait]
pub trait Source: Send + Sync {
    /// Waits until the table has every write that was acknowledged before.
    async fn wait_until_flushed(&self) -> Result<(), Error>;

    /// The newest version of the table.
    async fn open(&self) -> Result<Box<dyn SourceTable>, Error>;
}

/// One version of the source's table. Rows that belong to no entity are not visited.
///
/// With `async_trait`, the compiler took 25 s to prove that the futures of the query service's implementation are `Send`.
pub trait SourceTable: Send + Sync {
    /// What the version contains.
    fn state(&self) -> &TableState;

    /// The event times of the oldest and of the newest row, to the microsecond.
    fn time_range(&self) -> BoxFuture<'_, Result<Option<(i64, i64)>, Error>>;

    /// Visits the events from the time `from` on: of the rows with one record identifier and event time, the last write
    /// that is not reverted, with the patches that follow it, unless that write is a delete.
    fn events<'a>(&'a self, from: i64, visit: Visitor<'a>) -> BoxFuture<'a, Result<(), Error>>;

    /// Visits the puts from the time `from` on that share their record identifier and event time with other rows, if
    /// one of all these rows is after the offsets `checked`. Also visits all rows and corrections of the records that have
    /// such a row and a patch.
    fn rewritten_events<'a>(
        &'a self,
        from: i64,
        checked: &'a Offsets,
        visit: Visitor<'a>,
    ) -> BoxFuture<'a, Result<(), Error>>;

    /// Visits every version of the events from the time `from` on that loads have added or replaced since the table had
    /// a fingerprint, and perhaps others. Returns false if more than small loads have changed the fingerprint.
    fn loaded_events<'a>(
        &'a self,
        from: i64,
        fingerprint: u64,
        visit: Visitor<'a>,
    ) -> BoxFuture<'a, Result<bool, Error>>;
}

/// What a version of a table contains.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TableState {
    /// The events of the change logs.
    pub offsets: Offsets,
    /// Changes with everything that no shard knows of, such as a load, an import or an erasure.
    pub fingerprint: u64,
    /// The latest event time that a retention has removed.
    pub removed_until: Option<i64>,
}

/// An event of a view, as the table has it.
#[derive(Debug, Clone, Copy)]
pub struct TableEvent<'a> {
    /// The record identifier of its entity.
    pub entity: &'a str,
    /// Its time and its values.
    pub event: Event<'a>,
    /// Its place in a change log; `None` if it was loaded or imported, or if a restore has replaced its shard.
    pub position: Option<(ShardId, u64)>,
}

/// Whether an event with this [`TableEvent::position`] comes after some offsets.
pub fn is_after(position: Option<(ShardId, u64)>, offsets: &Offsets) -> bool {
    position.is_some_and(|(shard, sequence)| Some(&sequence) > offsets.get(&shard.0))
}
