//! The source's table for repairs and for the oracle, read from its files by brute force. DataFusion's scans cannot run
//! in simulated time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::util::display::array_value_to_string;
use futures::future::BoxFuture;
use granary_offline_store::{IS_DELETED, SEQUENCE, STREAM, WRITE_STAMP, Warehouse};
use granary_proto::internal::change_log_client::ChangeLogClient;
use granary_proto::internal::shard_client::ShardClient;
use granary_proto::internal::{ReadIndexRequest, ReadSegmentsRequest, ReadSegmentsResponse, read_index_response};
use granary_shard_client::{Deadline, ReplicaClient, ReplicaPolicy, not_leader};
use granary_types::{Error, ErrorKind, FeatureGroup, Scalar, ShardId, StreamId};
use granary_views::{Offsets, Source, SourceTable, TableEvent, TableState, Visitor, is_after};
use granary_windows::{Event, EventOrder, Layout, SECOND, record_hash};
use object_store::ObjectStoreExt;
use parking_lot::Mutex;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;

use crate::cluster::ClientHost;

/// A row of the table.
#[derive(Debug, Clone)]
pub(super) struct Row {
    pub(super) order: EventOrder,
    pub(super) position: Option<(ShardId, u64)>,
    /// The card and the amount; `None` for a delete.
    pub(super) payment: Option<(String, f64)>,
}

/// The rows of each file that was read.
pub(super) type Files = Arc<Mutex<BTreeMap<String, Vec<Row>>>>;

/// What one host knows of the source.
pub(super) struct Payments {
    pub(super) host: ClientHost,
    pub(super) replicas: ReplicaClient,
    pub(super) warehouse: Arc<Warehouse>,
    pub(super) files: Files,
    pub(super) source: Arc<FeatureGroup>,
    pub(super) layout: Layout,
}

/// One version of the table.
pub(super) struct Table {
    state: TableState,
    /// The rows of each event, the last write first.
    pub(super) events: Vec<Vec<Row>>,
    layout: Layout,
}

impl Payments {
    /// The change log's status at a confirmed leader.
    async fn change_log(&self, ShardId(shard): ShardId) -> Result<ReadSegmentsResponse, Error> {
        let call = |channel: granary_transport::Channel| async move {
            let confirmed =
                ShardClient::new(channel.clone()).read_index(ReadIndexRequest { shard }).await?.into_inner();
            if let Some(read_index_response::Result::NotLeader(other)) = confirmed.result {
                return Err(not_leader(other.leader_node));
            }
            let request = ReadSegmentsRequest { shard, after_sequence: u64::MAX, ..ReadSegmentsRequest::default() };
            Ok(ChangeLogClient::new(channel).read_segments(request).await?.into_inner())
        };
        let deadline = Deadline(self.host.runtime.instant() + Duration::from_secs(2));
        let answer = self.replicas.call(ShardId(shard), ReplicaPolicy::Leader, deadline, call).await;
        answer.map(|answer| answer.response).map_err(|failed| failed.error.into_error())
    }

    pub(super) async fn table(&self) -> Result<Table, Error> {
        let streams: Vec<_> = self.host.router.catalog().shards().iter().map(|shard| shard.stream).collect();
        let (warehouse, source, files) =
            (Arc::clone(&self.warehouse), Arc::clone(&self.source), Arc::clone(&self.files));
        let read = self
            .host
            .runtime
            .run_outside_simulation(async move { read(&warehouse, &source, &streams, &files).await })
            .await;
        let (offsets, mut rows) = read.map_err(|error| Error::new(ErrorKind::Unavailable, error.to_string()))?;
        rows.sort_by_key(|Row { order, .. }| (order.time, order.record, std::cmp::Reverse(order.stamp)));
        let events =
            rows.chunk_by(|one, other| (one.order.time, one.order.record) == (other.order.time, other.order.record));
        Ok(Table {
            state: TableState { offsets, ..TableState::default() },
            events: events.map(<[_]>::to_vec).collect(),
            layout: self.layout.clone(),
        })
    }
}

async fn read(
    warehouse: &Warehouse,
    source: &FeatureGroup,
    streams: &[StreamId],
    files: &Files,
) -> anyhow::Result<(Offsets, Vec<Row>)> {
    let Some(mut table) = warehouse.existing_table(source).await? else { return Ok(Default::default()) };
    let offsets =
        table.offsets(streams).await?.into_iter().map(|(stream, sequence)| (stream.shard.0, sequence)).collect();
    let (mut paths, mut rows): (Vec<_>, _) = (table.delta().get_file_uris()?.collect(), Vec::new());
    paths.sort();
    for path in paths {
        if !files.lock().contains_key(&path) {
            let bytes = warehouse.object_store().get(&crate::tables::path_of(&path)?).await?.bytes().await?;
            let batches = ParquetRecordBatchReaderBuilder::try_new(bytes)?.build()?.collect::<Result<Vec<_>, _>>()?;
            let read =
                batches.iter().flat_map(|batch| (0..batch.num_rows()).map(|index| row_at(batch, index, streams)));
            files.lock().insert(path.clone(), read.collect::<anyhow::Result<_>>()?);
        }
        rows.extend_from_slice(&files.lock()[&path]);
    }
    Ok((offsets, rows))
}

fn row_at(batch: &RecordBatch, index: usize, streams: &[StreamId]) -> anyhow::Result<Row> {
    let text = |name: &str| array_value_to_string(&batch[name], index);
    let (time, stream) = (text("at")?.parse::<f64>()? as i64 * SECOND, text(STREAM)?);
    Ok(Row {
        order: EventOrder { time, stamp: text(WRITE_STAMP)?.parse()?, record: record_hash(text("id")?.as_bytes()) },
        position: streams
            .iter()
            .find(|it| it.to_string() == stream)
            .map(|it| it.shard)
            .zip(text(SEQUENCE)?.parse().ok()),
        payment: if text(IS_DELETED)?.parse()? { None } else { Some((text("card")?, text("amount")?.parse()?)) },
    })
}

#[tonic::async_trait]
impl Source for Payments {
    async fn wait_until_flushed(&self) -> Result<(), Error> {
        for shard in self.host.router.catalog().shards() {
            let last = self.change_log(shard.id).await?.last_sequence;
            while self.change_log(shard.id).await?.trimmed_sequence < last {
                self.host.runtime.sleep(Duration::from_millis(100)).await;
            }
        }
        Ok(())
    }

    async fn open(&self) -> Result<Box<dyn SourceTable>, Error> {
        Ok(Box::new(self.table().await?))
    }
}

impl Table {
    fn visit<'a>(&self, rows: impl Iterator<Item = &'a Row>, from: i64, visit: Visitor<'_>) -> Result<(), Error> {
        for Row { order, position, payment } in rows.filter(|row| row.order.time >= from) {
            let (Some((card, amount)), mut values) = (payment, Vec::new()) else { continue };
            self.layout.encode_values(|_| Some(Scalar::Fractional(*amount)), &mut values);
            visit(TableEvent { entity: card, event: Event { order: *order, values: &values }, position: *position })?;
        }
        Ok(())
    }
}

impl SourceTable for Table {
    fn state(&self) -> &TableState {
        &self.state
    }

    fn time_range(&self) -> BoxFuture<'_, Result<Option<(i64, i64)>, Error>> {
        Box::pin(async move {
            Ok(self
                .events
                .first()
                .zip(self.events.last())
                .map(|(first, last)| (first[0].order.time, last[0].order.time)))
        })
    }

    fn events<'a>(&'a self, from: i64, visit: Visitor<'a>) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.visit(self.events.iter().map(|rows| &rows[0]), from, visit) })
    }

    fn loaded_events<'a>(&'a self, _: i64, _: u64, _: Visitor<'a>) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async { Ok(false) })
    }

    fn rewritten_events<'a>(
        &'a self,
        from: i64,
        checked: &'a Offsets,
        visit: Visitor<'a>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let is_rewritten =
                |rows: &&Vec<Row>| rows.len() > 1 && rows.iter().any(|row| is_after(row.position, checked));
            self.visit(self.events.iter().filter(is_rewritten).flatten(), from, visit)
        })
    }
}
