//! When the online store has got the rows of loads and of scheduled views, for a join that asks what was known.
//!
//! These rows are committed first, so only the load history has that time.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int64Array};
use arrow::datatypes::{DataType, Int64Type};
use datafusion::logical_expr::{ColumnarValue, Expr, Volatility, create_udf};
use datafusion::prelude::{ident, when};
use granary_ingest::columns::{arrow_type, identifier_at};
use granary_offline_store::{
    EFFECTIVE_STAMP, IS_ONLINE, LoadHistory, LoadState, PastLoad, SEQUENCE, STREAM, WRITE_STAMP,
};
use granary_placement::slot_of;
use granary_sql::plans::computed_column::derive;
use granary_types::{FeatureGroup, NumberText};

use crate::Error;

/// The effective stamps of a table's rows; `None` if the table's own column has them all.
pub(crate) fn effective_stamps(group: &FeatureGroup, history: LoadHistory) -> Result<Option<Expr>, Error> {
    let LoadHistory { loads, older_loads, stages_forgotten_until, runs, .. } = history;
    if group.schedule.is_some() {
        return Ok(Some(derive("served_from", ident(WRITE_STAMP), DataType::Int64, DataType::Int64, move |stamps| {
            let stamps = stamps.as_primitive::<Int64Type>().iter();
            Ok(Arc::new(stamps.map(|stamp| runs.served_from(stamp?)).collect::<Int64Array>()))
        })));
    }
    let mut by_stream = HashMap::<_, Vec<_>>::new();
    for load in older_loads.into_iter().chain(loads).filter(|load| load.state != LoadState::CompleteOffline) {
        // The id of a forgotten load can be used again.
        by_stream.entry(load.stream()).or_default().push(load);
    }
    let is_loaded_online = ident(IS_ONLINE).and(ident(SEQUENCE).is_null());
    let stored = match stages_forgotten_until {
        Some(_) => when(is_loaded_online, ident(WRITE_STAMP)).otherwise(ident(EFFECTIVE_STAMP))?,
        None if by_stream.is_empty() => return Ok(None),
        None => ident(EFFECTIVE_STAMP),
    };
    let run = move |arguments: &[ColumnarValue]| {
        let columns = ColumnarValue::values_to_arrays(arguments)?;
        Ok(ColumnarValue::Array(Arc::new(of_rows(
            &by_stream,
            &columns[0],
            &columns[1],
            columns[2].as_primitive(),
            columns[3].as_primitive(),
        ))))
    };
    let identifier = group.record_identifier_feature();
    let types = vec![DataType::Utf8, arrow_type(identifier), DataType::Int64, DataType::Int64];
    let function = create_udf("served_from", types, DataType::Int64, Volatility::Immutable, Arc::new(run));
    Ok(Some(function.call(vec![ident(STREAM), ident(&identifier.name), ident(WRITE_STAMP), stored])))
}

fn of_rows(
    loads: &HashMap<String, Vec<PastLoad>>,
    streams: &ArrayRef,
    identifiers: &ArrayRef,
    stamps: &Int64Array,
    stored: &Int64Array,
) -> Int64Array {
    let of_load = |row, stream: Option<&str>| {
        let load =
            loads.get(stream?)?.iter().find(|load| load.write_times_us.contains(&(stamps.value(row) / 1_000)))?;
        Some(load.served_from(slot_of(identifier_at(identifiers, row, &mut NumberText::default())?.as_bytes())))
    };
    let rows = streams.as_string::<i32>().iter().zip(stored).enumerate();
    rows.map(|(row, (stream, stored))| of_load(row, stream).or(stored)).collect()
}
