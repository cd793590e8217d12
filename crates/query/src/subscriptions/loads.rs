//! Which loaded rows a subscriber has.
//!
//! These rows have no sequence numbers. So the loads between two versions of the table are sent together, in the order of the
//! rows' stamps and then of their hashes, and a position names the last row by these two numbers.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::datatypes::{DataType, Int32Type, Int64Type, TimestampMicrosecondType};
use datafusion::logical_expr::{ColumnarValue, Volatility, create_udf};
use datafusion::prelude::{Expr, ident, lit, not};
use granary_ingest::columns::arrow_type;
use granary_offline_store::{EVENT_NANOS, EVENT_TIME, LoadPosition, OfflineTable, SEQUENCE, STREAM, WRITE_STAMP};
use granary_types::FeatureGroup;
use prost::Message;

use crate::Error;
use crate::repeats::{identity, record_hashes};
use crate::tables::feed::is_loaded_after;
use crate::tables::timestamp;

/// The default is before all loads.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct LoadProgress {
    /// The subscriber has all loads up to this [`LoadPosition`].
    #[prost(int64, tag = "1")]
    documents: i64,
    #[prost(int64, tag = "2")]
    stamp: i64,
    #[prost(message, optional, tag = "3")]
    sending: Option<Sending>,
}

/// The loads up to a later [`LoadPosition`], of which the subscriber has some rows.
#[derive(Clone, Copy, PartialEq, Message)]
struct Sending {
    #[prost(int64, tag = "1")]
    documents: i64,
    #[prost(int64, tag = "2")]
    stamp: i64,
    #[prost(int64, tag = "3")]
    last_stamp: i64,
    #[prost(int64, tag = "4")]
    last_hash: i64,
}

impl LoadProgress {
    /// After all loads of a table.
    pub(super) async fn after(table: Option<&OfflineTable>) -> Result<Self, Error> {
        let Some(table) = table else { return Ok(Self::default()) };
        let LoadPosition { documents, stamp } = table.feed_position().await?.loads;
        Ok(Self { documents, stamp, sending: None })
    }

    /// Whether the table of `end` may have further loaded rows.
    pub(super) fn is_before(&self, end: &Self) -> bool {
        self.sending.is_some() || self.documents < end.documents
    }

    /// Goes on with the loads that are being sent, or begins with those that a table has now. Returns the condition for their
    /// unsent rows.
    pub(super) async fn begin(&mut self, table: Option<&OfflineTable>) -> Result<Expr, Error> {
        let end = Self::after(table).await?;
        let Some(table) = table.filter(|_| self.is_before(&end)) else { return Ok(lit(false)) };
        let Sending { documents, stamp, last_stamp, last_hash } =
            *self.sending.get_or_insert(Sending { documents: end.documents, stamp: end.stamp, ..Sending::default() });
        let history = table.clone().load_history().await?;
        let is_after = |documents, stamp| {
            let position = LoadPosition { documents, stamp };
            is_loaded_after(position, &history.overlapping(position))
        };
        let is_later = ident(WRITE_STAMP).gt(lit(last_stamp)).or(row_hash(table.group()).gt(lit(last_hash)));
        let is_unsent = ident(WRITE_STAMP).gt_eq(lit(last_stamp)).and(is_later);
        // The rows of other programs have no stream.
        Ok(ident(STREAM)
            .is_not_null()
            .and(is_after(self.documents, self.stamp))
            .and(not(is_after(documents, stamp)))
            .and(is_unsent))
    }

    /// Moves past some rows, which have the columns of a table, and are in order.
    pub(super) fn advance(&mut self, rows: &RecordBatch, group: &FeatureGroup) {
        let column = |name: &str| rows.column_by_name(name).expect("each selection has the key and the provenance");
        let Some(sending) = &mut self.sending else { return };
        let Some(row) = (0..rows.num_rows()).rfind(|row| column(SEQUENCE).is_null(*row)) else { return };
        sending.last_stamp = column(WRITE_STAMP).as_primitive::<Int64Type>().value(row);
        sending.last_hash = row_hashes(&hashed_columns(group).map(|name| column(name).slice(row, 1))).value(0);
    }

    /// Notes that the subscriber has all rows of the loads that were being sent.
    pub(super) fn finish(&mut self) {
        if let Some(Sending { documents, stamp, .. }) = self.sending {
            *self = Self { documents, stamp, sending: None };
        }
    }
}

/// The order of the loaded rows that have one stamp.
pub(super) fn row_hash(group: &FeatureGroup) -> Expr {
    let hash = |arguments: &[ColumnarValue]| {
        Ok(ColumnarValue::Array(Arc::new(row_hashes(&ColumnarValue::values_to_arrays(arguments)?)) as ArrayRef))
    };
    let types = vec![arrow_type(group.record_identifier_feature()), timestamp(), DataType::Int32];
    create_udf("granary_row_hash", types, DataType::Int64, Volatility::Immutable, Arc::new(hash))
        .call(hashed_columns(group).map(ident).into())
}

fn hashed_columns(group: &FeatureGroup) -> [&str; 3] {
    [&group.record_identifier_feature().name, EVENT_TIME, EVENT_NANOS]
}

fn row_hashes(columns: &[ArrayRef]) -> Int64Array {
    let (micros, nanos) =
        (columns[1].as_primitive::<TimestampMicrosecondType>(), columns[2].as_primitive::<Int32Type>());
    let time = |row| micros.value(row).wrapping_mul(1_000).wrapping_add(nanos.value(row).into());
    let hash = |(row, record): (usize, Option<u64>)| identity(time(row), record.unwrap_or(0)).cast_signed();
    Int64Array::from_iter_values(record_hashes(&columns[0]).into_iter().enumerate().map(hash))
}
