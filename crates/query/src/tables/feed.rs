//! The rows of a table that come after a position in its feed of changes.

use std::ops::Range;

use arrow::array::AsArray;
use arrow::datatypes::{DataType, Int64Type};
use datafusion::functions_aggregate::expr_fn::{bool_or, max, min};
use datafusion::logical_expr::cast;
use datafusion::logical_expr::conditional_expressions::CaseBuilder;
use datafusion::prelude::{DataFrame, Expr, ident, lit};
use granary_offline_store::{
    EVENT_TIME, FeedPosition, LoadPosition, OPERATION, Operation, REVERTED_STAMP, SEQUENCE, STREAM, WRITE_STAMP,
};

use super::event_table::is_in;
use super::valid_rows::is_restore;
use crate::Error;

/// Event times at which rows have come.
#[derive(Debug, Clone)]
pub(crate) struct ChangedPeriod {
    pub(crate) micros: Range<i64>,
    /// Whether a load or a revert has written one of the rows.
    pub(crate) is_of_job: bool,
}

/// Whether a row is from no change log, and comes after a position. `overlapping` are the streams of the loads that overlap it.
pub(crate) fn is_loaded_after(position: LoadPosition, overlapping: &[String]) -> Expr {
    let is_later = ident(WRITE_STAMP).gt(lit(position.stamp));
    ident(SEQUENCE).is_null().and(match overlapping {
        [] => is_later,
        streams => is_later.or(ident(STREAM).in_list(streams.iter().map(lit).collect(), false).is_true()),
    })
}

/// Whether a row is an event after the offset of its stream. `others` decides about the streams without an offset.
pub(crate) fn is_logged_after<'a>(
    offsets: impl Iterator<Item = (&'a String, i64)>,
    others: Expr,
) -> Result<Expr, Error> {
    let (streams, conditions): (Vec<_>, Vec<_>) =
        offsets.map(|(stream, offset)| (lit(stream), ident(SEQUENCE).gt(lit(offset)))).unzip();
    let is_after = match streams.is_empty() {
        true => others,
        false => CaseBuilder::new(Some(Box::new(ident(STREAM))), streams, conditions, None).otherwise(others)?,
    };
    Ok(ident(SEQUENCE).is_not_null().and(is_after))
}

/// The event times before `until_us` at which events were written or reverted after a position: at most one period for each
/// `step_us`.
pub(crate) async fn changed_periods(
    rows: DataFrame,
    (position, overlapping): (&FeedPosition, &[String]),
    until_us: i64,
    step_us: i64,
) -> Result<Vec<ChangedPeriod>, Error> {
    let is_new = is_logged_after(position.offsets.iter().map(|(stream, offset)| (stream, *offset)), lit(true))?
        .or(is_loaded_after(position.loads, overlapping));
    let is_event = is_restore().or(ident(OPERATION).eq(lit(Operation::Expire.as_str()))).is_not_true();
    let micros = || cast(ident(EVENT_TIME), DataType::Int64);
    let is_of_job = ident(SEQUENCE).is_null().or(ident(REVERTED_STAMP).is_not_null());
    let rows = rows.filter(is_in(&(i64::MIN..until_us)).and(is_new).and(is_event))?;
    let steps =
        rows.aggregate(vec![micros() / lit(step_us)], vec![min(micros()), max(micros()), bool_or(is_of_job)])?;
    let mut periods = Vec::new();
    for batch in steps.collect().await? {
        let [firsts, lasts] = [1, 2].map(|column| batch.column(column).as_primitive::<Int64Type>());
        periods.extend((0..batch.num_rows()).map(|row| ChangedPeriod {
            micros: firsts.value(row)..lasts.value(row) + 1,
            is_of_job: batch.column(3).as_boolean().value(row),
        }));
    }
    Ok(periods)
}
