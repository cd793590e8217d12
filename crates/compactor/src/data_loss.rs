//! Accepting the loss of events that an offline table no longer holds, so that the table is written to again. An
//! operator decides this, never the compactor.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use granary_catalog::CatalogView;
use granary_offline_store::{CommitOutcome, OffsetMove, Warehouse};
use granary_proto::internal::ReadSegmentsRequest;
use granary_runtime::Runtime;
use granary_types::{FeatureGroup, StreamId};
use tokio::sync::watch;

use crate::Error;
use crate::change_log_reader::ChangeLogReader;
use crate::trim_watermarks::TrimWatermarks;

/// Events of one stream that a table held once and no longer holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LostEvents {
    /// The stream.
    pub stream: StreamId,
    /// The table holds the group's events up to this one; 0 for none.
    pub after: u64,
    /// The last event that the table held before. The events between belong to this group or to others.
    pub until: u64,
}

/// Finds the events that a group's table held once and no longer holds.
///
/// # Errors
/// [`Error::ReadChangeLog`] if a shard does not respond, [`Error::Table`] if the table cannot be read. A damaged table
/// has to be moved away first.
pub async fn find_data_loss(
    runtime: &Runtime,
    catalog: &Arc<CatalogView>,
    warehouse: &Warehouse,
    group: &Arc<FeatureGroup>,
    call_timeout: Duration,
) -> Result<Vec<LostEvents>, Error> {
    let watermarks = read_watermarks(runtime, catalog, call_timeout).await?.of_group(group.id);
    let streams: Vec<StreamId> = watermarks.keys().copied().collect();
    let failed = |source| Error::Table { group: group.id, source };
    let offsets = match warehouse.existing_table(group).await.map_err(failed)? {
        Some(mut table) => table.offsets(&streams).await.map_err(failed)?,
        None => HashMap::new(),
    };
    let lost = watermarks.into_iter().map(|(stream, until)| LostEvents {
        stream,
        after: offsets.get(&stream).copied().unwrap_or(0),
        until,
    });
    Ok(lost.filter(|lost| lost.after < lost.until).collect())
}

/// Moves the table's offsets past the events that [`find_data_loss`] found, in one commit that says so. Creates the
/// table if it does not exist.
///
/// # Errors
/// [`Error::Table`], [`Error::OffsetConflict`] if the table has changed since [`find_data_loss`].
pub async fn accept_data_loss(
    warehouse: &Warehouse,
    group: &Arc<FeatureGroup>,
    lost: &[LostEvents],
) -> Result<(), Error> {
    let failed = |source| Error::Table { group: group.id, source };
    let mut table = warehouse.table(group).await.map_err(failed)?;
    let moves = lost.iter().map(|lost| OffsetMove { stream: lost.stream, expected: lost.after, new: lost.until });
    match table.accept_data_loss(&moves.collect::<Vec<_>>()).await.map_err(failed)? {
        CommitOutcome::Committed(_) | CommitOutcome::AlreadyCommitted => Ok(()),
        CommitOutcome::Conflict => Err(Error::OffsetConflict { group: group.id }),
    }
}

/// Reads the watermarks from one replica of each shard. A replica that lags has lower ones. The compactor then still
/// refuses the table, and the loss has to be accepted again.
pub(crate) async fn read_watermarks(
    runtime: &Runtime,
    catalog: &Arc<CatalogView>,
    call_timeout: Duration,
) -> Result<TrimWatermarks, Error> {
    let (_catalog, view) = watch::channel(Arc::clone(catalog));
    let reader = ChangeLogReader::new(runtime, view, call_timeout);
    let watermarks = TrimWatermarks::default();
    for shard in catalog.shards() {
        let stream = shard.stream;
        // No sequence number is higher, so the response has no events.
        let after_sequence = i64::MAX.cast_unsigned();
        let request = ReadSegmentsRequest { shard: shard.id.0, after_sequence, ..Default::default() };
        let response = reader.read_segments(request).await;
        let response = response.map_err(|source| Error::ReadChangeLog { stream, source })?;
        watermarks.record(stream, &response);
    }
    Ok(watermarks)
}
