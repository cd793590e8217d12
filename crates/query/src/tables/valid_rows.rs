//! The view through which SQL reads a table with markers: it leaves out the rows that no longer count.
//!
//! * A reverted event counts as never written, so the view has neither the event nor its marker, nor the marker of a restore.
//! * A patch has the values that its record has at that time ([`super::patches`]).
//! * The marker of an expiry counts only if the record's newest event until then is a put that expires at that moment. An
//!   event that arrived later may have kept the record alive, and a query for the latest row would then miss a record that is
//!   served. The put may also have been reverted, or removed by the retention.
//! * A late event that is older than events which the retention has removed would seem to be its record's latest. It is
//!   left out, also if the retention was lifted, until the user states that the removed events were loaded again.
//!
//! The first three steps sort, and do not join, because only a sort can spill. They sort only rows that may be affected.
//! `"<name>$raw"` has all rows, and point-in-time joins and jobs read those.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::catalog::TableProvider;
use datafusion::common::ScalarValue;
use datafusion::datasource::{ViewTable, provider_as_source};
use datafusion::error::Result;
use datafusion::functions::core::expr_fn::coalesce;
use datafusion::functions_aggregate::first_last::last_value_udaf;
use datafusion::functions_aggregate::min_max::max_udaf;
use datafusion::functions_window::expr_fn::lag;
use datafusion::logical_expr::expr::{NullTreatment, WindowFunction};
use datafusion::logical_expr::{
    AggregateUDF, Expr, ExprFuncBuilder, ExprFunctionExt, LogicalPlan, LogicalPlanBuilder, WindowFrame, cast, ident,
    lit, when,
};
use granary_offline_store::{
    EVENT_NANOS, EVENT_TIME, EXPIRES_AT, IS_DELETED, Markers, OPERATION, Operation, REVERTED_STAMP, WRITE_STAMP,
};
use granary_types::{FeatureGroup, WriteStamp};

use super::patches::{PatchedTable, has_patches};

/// The most ranges of reverted stamps in a filter. More are joined, and the rows between them are sorted needlessly.
const RANGES_MAX: usize = 16;
/// The columns with the results of window functions. No feature may have these names.
const RUNNING: &str = "granary_running";
const PREVIOUS: &str = "granary_previous";

/// The rows of `table` that count. `markers` are those of its files, and `overdue_until_us` is
/// [`granary_offline_store::OfflineTable::overdue_until_us`].
pub(crate) fn provider(
    table: Arc<dyn TableProvider>,
    group: &Arc<FeatureGroup>,
    markers: &[Markers],
    overdue_until_us: Option<i64>,
) -> Result<Arc<dyn TableProvider>> {
    let mut table = events(table, group, markers, overdue_until_us)?;
    if has_patches(&*table, markers) {
        table = Arc::new(PatchedTable::new(Arc::clone(group), Arc::clone(&table), table));
    }
    if !markers.iter().any(|markers| markers.has_expiries) {
        return Ok(table);
    }
    let rows = LogicalPlanBuilder::scan("events", provider_as_source(table), None)?.build()?;
    Ok(Arc::new(ViewTable::new(without_outdated_expiries(rows, group)?, None)))
}

/// Like [`provider`], but patches and the markers of expiries stay as they are stored.
pub(crate) fn events(
    table: Arc<dyn TableProvider>,
    group: &FeatureGroup,
    markers: &[Markers],
    overdue_until_us: Option<i64>,
) -> Result<Arc<dyn TableProvider>> {
    if overdue_until_us.is_none() && !markers.iter().any(|it| it.has_restores || it.reverted_stamps.is_some()) {
        return Ok(table);
    }
    let mut rows = LogicalPlanBuilder::scan("raw", provider_as_source(table), None)?.build()?;
    if overdue_until_us.is_some() {
        let until = lit(ScalarValue::TimestampMicrosecond(overdue_until_us, Some("UTC".into())));
        rows = LogicalPlanBuilder::new(rows).filter(ident(EVENT_TIME).gt(until))?.build()?;
    }
    if markers.iter().any(|markers| markers.has_restores) {
        rows = LogicalPlanBuilder::new(rows).filter(is_restore().is_not_true())?.build()?;
    }
    let ranges = join_ranges(markers.iter().filter_map(|markers| markers.reverted_stamps).collect());
    let is_in = |(first, last): (WriteStamp, WriteStamp)| {
        ident(WRITE_STAMP).between(lit(first.0.cast_signed()), lit(last.0.cast_signed()))
    };
    if let Some(may_be_reverted) = ranges.into_iter().map(is_in).reduce(Expr::or) {
        rows = without_reverts(rows, group, may_be_reverted)?;
    }
    Ok(Arc::new(ViewTable::new(rows, None)))
}

/// Whether a row is the marker of a restore.
pub(crate) fn is_restore() -> Expr {
    ident(OPERATION).in_list(Operation::RESTORES.map(|restore| lit(restore.as_str())).into(), false)
}

/// At most [`RANGES_MAX`] ranges that cover `ranges`. The widest gaps are kept.
fn join_ranges(mut ranges: Vec<(WriteStamp, WriteStamp)>) -> Vec<(WriteStamp, WriteStamp)> {
    ranges.sort_unstable();
    let Some(&(first, mut last)) = ranges.first() else { return Vec::new() };
    let mut gaps = Vec::new();
    for (from, to) in ranges {
        gaps.extend((from > last).then_some((last, from)));
        last = last.max(to);
    }
    gaps.sort_unstable_by_key(|(from, to)| std::cmp::Reverse(to.0 - from.0));
    gaps.truncate(RANGES_MAX - 1);
    gaps.sort_unstable();
    let starts = [first].into_iter().chain(gaps.iter().map(|gap| gap.1));
    starts.zip(gaps.iter().map(|gap| gap.0).chain([last])).collect()
}

/// Sorts each marker of a revert directly before the events that it names, and leaves out both.
pub(crate) fn without_reverts(rows: LogicalPlan, group: &FeatureGroup, may_be_reverted: Expr) -> Result<LogicalPlan> {
    let columns: Vec<Expr> = rows.schema().fields().iter().map(|field| ident(field.name())).collect();
    let (reverted, stamp) = (ident(REVERTED_STAMP), ident(WRITE_STAMP));
    let order = [coalesce(vec![reverted.clone(), stamp.clone()]), reverted.clone()];
    let staying = LogicalPlanBuilder::new(rows.clone())
        .filter(reverted.clone().is_not_null().or(may_be_reverted.clone()))?
        .window([running(max_udaf(), reverted.clone(), group, order)?])?
        .filter(reverted.clone().is_null().and(ident(RUNNING).eq(stamp).is_not_true()))?
        .project(columns)?;
    let others = LogicalPlanBuilder::new(rows).filter(reverted.is_null().and(may_be_reverted.is_not_true()))?;
    others.union(staying.build()?)?.build()
}

/// Keeps one marker for each put that has expired while it was the newest event of its record, and no other markers.
fn without_outdated_expiries(rows: LogicalPlan, group: &FeatureGroup) -> Result<LogicalPlan> {
    let is_marker = ident(OPERATION).eq(lit(Operation::Expire.as_str()));
    let exact = DataType::Decimal128(38, 0);
    let thousand = lit(ScalarValue::Decimal128(Some(1_000), 38, 0));
    let nanos = |micros: Expr| {
        cast(cast(micros, DataType::Int64), exact.clone()) * thousand.clone() + cast(ident(EVENT_NANOS), exact.clone())
    };
    let (time, never) = (nanos(ident(EVENT_TIME)), nanos(lit(i64::MAX)));
    let expiry = when(is_marker.clone().is_not_true(), coalesce(vec![nanos(ident(EXPIRES_AT)), never])).end()?;
    let marker_time = when(is_marker.clone(), time.clone()).end()?;
    let order = [ident(EVENT_TIME), ident(EVENT_NANOS), is_marker.clone(), ident(WRITE_STAMP), ident(IS_DELETED)];
    // With constants, the sort needs no features, and `WHERE NOT is_deleted` needs no sort.
    let has_no_value = |name: &str| {
        let feature = group.schema.by_name(name);
        feature.is_some_and(|feature| !group.is_key_or_event_time(feature.ordinal))
    };
    let columns = rows.schema().fields().iter().map(|field| match field.name().as_str() {
        IS_DELETED => Ok(lit(true).alias(IS_DELETED)),
        name if has_no_value(name) => Ok(lit(ScalarValue::try_from(field.data_type())?).alias(name)),
        name => Ok(ident(name)),
    });
    // Without an offset, `lag` of DataFusion 55 returns the current row.
    let previous_marker = by_record(lag(marker_time, Some(1), None), group, order.clone()).build()?.alias(PREVIOUS);
    let markers = LogicalPlanBuilder::new(rows.clone())
        .window([running(last_value_udaf(), expiry, group, order)?, previous_marker])?
        .filter(is_marker.clone().and(ident(RUNNING).eq(time.clone())).and(ident(PREVIOUS).eq(time).is_not_true()))?
        .project(columns.collect::<Result<Vec<_>>>()?)?;
    LogicalPlanBuilder::new(rows).filter(is_marker.is_not_true())?.union(markers.build()?)?.build()
}

/// The column [`RUNNING`]: an aggregate of the values that are not null in a record's rows up to the current row.
fn running(
    aggregate: Arc<AggregateUDF>,
    value: Expr,
    group: &FeatureGroup,
    order: impl IntoIterator<Item = Expr>,
) -> Result<Expr> {
    let function = by_record(WindowFunction::new(aggregate, vec![value]).into(), group, order);
    Ok(function.null_treatment(NullTreatment::IgnoreNulls).build()?.alias(RUNNING))
}

/// Applies a window function to a record's rows up to the current row.
fn by_record(function: Expr, group: &FeatureGroup, order: impl IntoIterator<Item = Expr>) -> ExprFuncBuilder {
    function
        .partition_by(vec![ident(&group.record_identifier_feature().name)])
        .order_by(order.into_iter().map(|key| key.sort(true, false)).collect())
        .window_frame(WindowFrame::new(Some(true)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined(ranges: impl IntoIterator<Item = (u64, u64)>) -> Vec<(u64, u64)> {
        let ranges = ranges.into_iter().map(|(first, last)| (WriteStamp(first), WriteStamp(last))).collect();
        join_ranges(ranges).into_iter().map(|(first, last)| (first.0, last.0)).collect()
    }

    #[test]
    fn ranges_are_joined_where_they_overlap_or_are_closest() {
        assert_eq!(joined([]), []);
        assert_eq!(joined([(20, 20), (1, 9), (2, 3), (9, 12)]), [(1, 12), (20, 20)]);
        let squares = joined((0..18).map(|number| (number * number, number * number)));
        assert_eq!((squares.len(), squares[0], squares[1], squares[15]), (RANGES_MAX, (0, 4), (9, 9), (289, 289)));
    }
}
