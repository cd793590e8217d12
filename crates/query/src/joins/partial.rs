//! The partial join: the part of a distributed join that a worker runs, for one share of a table's files.
//!
//! It returns the events of the share that are the newest for some row of the spine, as rows of the history. The
//! coordinator joins these as it would the whole history. Every worker reads all markers of reverts, because they hide events in
//! any file. A row of nulls ends a share: a stream that only ends, as when a process stops, would look complete.

use std::io::Cursor;
use std::sync::Arc;

use arrow::array::{Array, RecordBatch, new_null_array};
use arrow::datatypes::{Field, Schema, SchemaRef};
use arrow::error::ArrowError;
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use bytes::Bytes;
use datafusion::execution::memory_pool::MemoryReservation;
use futures::StreamExt;
use granary_offline_store::{AsOf, OfflineTable};
use granary_proto::internal::PartialJoin;
use granary_types::{ApiError, ErrorKind, EventTime, FeatureGroupId};

use super::group_join::GroupJoin;
use super::history::History;
use super::spine::Spine;
use super::{JoinSpec, JoinedFeature, JoinedGroup, provenance};
use crate::Error;
use crate::sql::Session;

/// The columns of the spine that a worker gets.
const KEY: &str = "key";
const CUT_OFF: &str = "cut_off";

/// Describes the join of a block with a history, whose table is `table`.
pub(super) fn describe(history: &History, table: &OfflineTable, spine: &Spine) -> Result<PartialJoin, Error> {
    let (_, keys) = spine.column(&history.spec.key_column)?;
    let cut_offs = spine.batches().iter().map(|batch| batch.column(spine.cut_off_column));
    let mut lookups = Vec::new();
    for (keys, cut_offs) in keys.into_iter().zip(cut_offs) {
        let fields =
            [(KEY, keys), (CUT_OFF, cut_offs)].map(|(name, column)| Field::new(name, column.data_type().clone(), true));
        lookups
            .push(RecordBatch::try_new(Arc::new(Schema::new(fields.to_vec())), vec![keys.clone(), cut_offs.clone()])?);
    }
    Ok(PartialJoin {
        feature_group: table.group().id.0,
        table_version: table.version(),
        features: history.spec.features.iter().map(|feature| feature.feature.clone()).collect(),
        only_written_by_cut_off: history.spec.only_written_by_cut_off,
        look_back_seconds: history.spec.look_back_seconds.unwrap_or(0),
        lookups: encode(lookups.first().expect("a block has rows").schema_ref(), &lookups)?,
        now_seconds: spine.now.seconds() + 1,
        schema: encode(&history.event_schema()?, &[])?,
    })
}

/// Runs a partial join over share `index` of `count`.
pub(crate) async fn run_partial(
    session: &Session,
    join: &PartialJoin,
    (index, count): (usize, usize),
    memory: &MemoryReservation,
) -> Result<Vec<RecordBatch>, Error> {
    let group = session.access().visible().group_by_id(FeatureGroupId(join.feature_group)).cloned();
    let group =
        group.ok_or_else(|| ApiError::new(ErrorKind::Unavailable, "the worker does not know the feature group"))?;
    let columns: Vec<&str> = join.features.iter().map(String::as_str).collect();
    let spec = JoinSpec {
        key_column: KEY.to_owned(),
        look_back_seconds: (join.look_back_seconds > 0).then_some(join.look_back_seconds),
        only_written_by_cut_off: join.only_written_by_cut_off,
        // The coordinator decides whether the newest event has expired.
        ignores_ttl: true,
        ..JoinedGroup::of_columns(&group, &columns).spec
    };
    let history =
        History::open(session, JoinedGroup { group, as_of: Some(AsOf::Version(join.table_version)), spec }).await?;
    let (columns, (schema, batches)) = (history.event_schema()?, decode(&join.lookups)?);
    let nulls = columns.fields().iter().map(|field| new_null_array(field.data_type(), 1)).collect();
    let end = RecordBatch::try_new(Arc::clone(&columns), nulls)?;
    let spine = Spine::new(schema, batches, CUT_OFF, EventTime::from_parts(join.now_seconds, 0)?)?;
    let (Some(share), Some(cut_offs)) = (history.share(session, index, count).await?, spine.cut_off_range()) else {
        return Ok(vec![end]);
    };
    let whole_events = JoinSpec {
        features: history.event_columns().into_iter().map(JoinedFeature::as_is).collect(),
        ..history.spec.clone()
    };
    let lookups = history.lookups(&spine)?;
    let reserve = |bytes| Ok(memory.try_resize(spine.memory_bytes() + bytes)?);
    let hidden = history.read_hidden_events(session, Arc::clone(&lookups), reserve).await?;
    let mut newest = GroupJoin::new(&whole_events, columns, hidden);
    let mut batches = share.events(session, &lookups, cut_offs).await?;
    while let Some(batch) = batches.next().await {
        newest.push(&batch?)?;
        memory.try_resize(spine.memory_bytes() + newest.memory_bytes())?;
    }
    Ok(newest.into_winners()?.into_iter().chain([end]).collect())
}

/// The number of shares that end in a batch from workers.
pub(super) fn ended_shares(batch: &RecordBatch) -> usize {
    batch.column_by_name(provenance::OPERATION).map_or(0, Array::null_count)
}

fn encode(schema: &SchemaRef, batches: &[RecordBatch]) -> Result<Bytes, ArrowError> {
    let mut writer = StreamWriter::try_new(Vec::new(), schema)?;
    batches.iter().try_for_each(|batch| writer.write(batch))?;
    Ok(writer.into_inner()?.into())
}

pub(super) fn decode(stream: &Bytes) -> Result<(SchemaRef, Vec<RecordBatch>), ArrowError> {
    let reader = StreamReader::try_new(Cursor::new(stream), None)?;
    Ok((reader.schema(), reader.collect::<Result<_, _>>()?))
}
