//! The tables `events(group)` and `latest(group)`: each event with its last write and its patches, or each record with its
//! newest values.
//!
//! A scan takes a lower bound of the event time from the query. That is right for both tables, because an older row never
//! replaces a newer row. It also takes conditions on the record identifier alone. Any other condition applies only after the winning rows are chosen.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray};
use arrow::datatypes::{DataType, Int64Type, Schema, SchemaRef};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::tree_node::TreeNode;
use datafusion::common::{ScalarValue, exec_err};
use datafusion::datasource::{ViewTable, provider_as_source};
use datafusion::error::Result;
use datafusion::functions_window::expr_fn::{rank, row_number};
use datafusion::logical_expr::{
    BinaryExpr, Expr, ExprFunctionExt, LogicalPlan, LogicalPlanBuilder, Operator, TableProviderFilterPushDown,
    TableType, cast, ident, lit, not,
};
use datafusion::physical_plan::ExecutionPlan;
use futures::future::BoxFuture;
use granary_offline_store::{
    EVENT_NANOS, EVENT_TIME, EXPIRES_AT, FEATURES, IS_DELETED, OPERATION, Operation, RemovedHistory, WRITE_STAMP,
};
use granary_sql::plans::computed_column::derive;
use granary_types::schedule::PERIOD_END;
use granary_types::{FeatureGroup, FeatureOrdinal, FeatureType};
use tokio::sync::Mutex;

use super::patches::PatchedTable;
use super::patches::fold::{Fold, folded};
use super::patches::records::Records;
use super::rewritten_events::{RewrittenEvents, is_among};
use crate::type_erased::scan_by_plan_scan;

/// Microseconds.
pub(crate) const SECOND: i64 = 1_000_000;
/// The column with the result of a window function.
const RANK: &str = "granary_rank";

/// One version of a group's table.
#[derive(Debug)]
pub(crate) struct EventSource {
    pub(crate) group: Arc<FeatureGroup>,
    /// Without reverted events.
    rows: Arc<dyn TableProvider>,
    /// The same, if they have patches.
    pub(crate) patched: Option<PatchedTable>,
    /// Imported rows of one event can have the same write stamp.
    pub(super) has_imports: bool,
    pub(crate) removed: Option<RemovedHistory>,
    rewritten: Mutex<RewrittenEvents>,
}

/// Which rows a table has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reading {
    Events,
    /// Also the rows of nulls that a scheduled view has for the keys which have left its result.
    EventsWithRemovedKeys,
    /// The records that exist at the end of the period.
    Latest,
}

/// Some features of the events in a period, with [`EVENT_TIME`].
#[derive(Debug)]
pub(crate) struct EventTable {
    pub(crate) source: Arc<EventSource>,
    pub(crate) reading: Reading,
    /// In microseconds. It may start at `i64::MIN`.
    period: Range<i64>,
    schema: SchemaRef,
}

impl EventSource {
    pub(crate) fn new(group: Arc<FeatureGroup>, rows: Arc<dyn TableProvider>) -> Self {
        Self { group, rows, patched: None, has_imports: false, removed: None, rewritten: Mutex::default() }
    }

    /// The same table with only the records whose identifiers meet a condition.
    fn of_records(&self, condition: Expr) -> Result<Self> {
        let rows = rows_in(Arc::clone(&self.rows), &(i64::MIN..i64::MAX))?.filter(condition)?.build()?;
        let all = Self::new(Arc::clone(&self.group), Arc::new(ViewTable::new(rows, None)));
        let patched = |_| PatchedTable::new(Arc::clone(&all.group), Arc::clone(&all.rows), Arc::clone(&all.rows));
        Ok(Self {
            patched: self.patched.as_ref().map(patched),
            has_imports: self.has_imports,
            removed: self.removed,
            ..all
        })
    }

    /// The events of a period, with the patches before `until_us` as later writes of them, and the markers of expiries.
    fn events_in(&self, period: &Range<i64>, until_us: i64) -> Result<LogicalPlanBuilder> {
        match &self.patched {
            Some(patched) => rows_in(Arc::new(patched.corrections(period.start, until_us, false)), period),
            None => rows_in(Arc::clone(&self.rows), period),
        }
    }

    /// The last write among the rows with equal `keys`, with at least these `columns`.
    fn winners(&self, rows: LogicalPlanBuilder, keys: &[&str], columns: &[&str]) -> Result<LogicalPlanBuilder> {
        let order = [EVENT_TIME, EVENT_NANOS, WRITE_STAMP, IS_DELETED].into_iter().filter(|name| !keys.contains(name));
        let order: Vec<_> = order.map(|name| ident(name).sort(false, false)).collect();
        let by_key = |function: Expr| function.partition_by(keys.iter().copied().map(ident).collect());
        let place = by_key(if self.has_imports { rank() } else { row_number() }).order_by(order).build()?;
        let is_write = ident(OPERATION).eq(lit(Operation::Expire.as_str())).is_not_true();
        let winners = rows.filter(is_write)?.window([place.alias(RANK)])?.filter(ident(RANK).eq(lit(1_u64)))?;
        if !self.has_imports {
            return Ok(winners);
        }
        let (mut names, group) =
            ([keys, columns, &[IS_DELETED, EXPIRES_AT, EVENT_NANOS]].concat(), self.group.name.clone());
        names.sort_unstable();
        names.dedup();
        let is_single = derive(
            "granary_is_single",
            cast(ident(RANK), DataType::Int64),
            DataType::Int64,
            DataType::Boolean,
            move |places| {
                if places.as_primitive::<Int64Type>().values().iter().any(|place| *place > 1) {
                    return exec_err!(
                        "imported rows of one event of {group:?} differ and have no order: put the right values"
                    );
                }
                Ok(Arc::new(BooleanArray::from(vec![true; places.len()])) as ArrayRef)
            },
        );
        winners
            .project(names.into_iter().map(ident))?
            .distinct()?
            .window([by_key(row_number()).build()?.alias(RANK)])?
            .filter(is_single.unalias())
    }
}

impl EventTable {
    /// Without `features`, the table has all features that the source shows.
    pub(crate) fn new(
        source: Arc<EventSource>,
        reading: Reading,
        period: Range<i64>,
        features: Option<&[FeatureOrdinal]>,
    ) -> Result<Self> {
        let (all, wanted) = (source.rows.schema(), source.group.schema.features().iter());
        let wanted = wanted
            .filter(|it| features.map_or(all.index_of(&it.name).is_ok(), |features| features.contains(&it.ordinal)));
        let fields = wanted
            .map(|it| it.name.as_str())
            .chain([EVENT_TIME])
            .map(|name| Ok(all.field_with_name(name)?.clone().with_nullable(true)));
        let schema = Arc::new(Schema::new(fields.collect::<Result<Vec<_>>>()?));
        Ok(Self { source, reading, period, schema })
    }

    /// The event times that a scan with these conditions reads.
    pub(crate) fn period_of(&self, filters: &[Expr]) -> Range<i64> {
        filters.iter().filter_map(|filter| self.lower_bound(filter)).fold(self.period.start, i64::max)..self.period.end
    }

    /// The first event time for which a condition holds, if it holds for exactly the times from then on.
    fn lower_bound(&self, filter: &Expr) -> Option<i64> {
        let Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::Gt | Operator::GtEq), right }) = filter else {
            return None;
        };
        let (Expr::Column(column), Expr::Literal(ScalarValue::TimestampMicrosecond(Some(micros), _), _)) =
            (&**left, &**right)
        else {
            return None;
        };
        let (group, feature) = (&self.source.group, self.source.group.event_time_feature());
        let delay = match column.name.as_str() {
            EVENT_TIME => 0,
            name if name == feature.name && feature.kind == FeatureType::Timestamp => 0,
            PERIOD_END if self.reading != Reading::EventsWithRemovedKeys => group.schedule.as_ref()?.due_at(0) * SECOND,
            _ => return None,
        };
        micros.checked_add(delay + i64::from(*op == Operator::Gt))
    }

    /// Whether a condition only compares the record identifier with constants, and so holds for all rows of a record or none.
    fn selects_records(&self, filter: &Expr) -> bool {
        let identifier = &self.source.group.record_identifier_feature().name;
        let is_other = |part: &Expr| {
            Ok(match part {
                Expr::Column(column) => column.name != *identifier,
                Expr::Literal(..) | Expr::BinaryExpr(_) | Expr::InList(_) | Expr::Cast(_) => false,
                _ => true,
            })
        };
        matches!(filter.exists(is_other), Ok(false))
    }

    fn plan_scan<'a>(
        &'a self,
        state: &'a dyn Session,
        projection: Option<&'a Vec<usize>>,
        filters: &'a [Expr],
        _: Option<usize>,
    ) -> BoxFuture<'a, Result<Arc<dyn ExecutionPlan>>> {
        Box::pin(async move {
            let indexes = projection.cloned().unwrap_or_else(|| (0..self.schema.fields().len()).collect());
            let columns: Vec<_> = indexes.into_iter().map(|index| self.schema.field(index).name().as_str()).collect();
            let source = match filters.iter().filter(|it| self.selects_records(it)).cloned().reduce(Expr::and) {
                Some(condition) => Arc::new(self.source.of_records(condition)?),
                None => Arc::clone(&self.source),
            };
            let table = Self { source, reading: self.reading, period: self.period_of(filters), schema: self.schema() };
            let plan = match self.reading {
                Reading::Latest => table.latest(state, &table.period, &columns).await?,
                _ => table.events(state, table.period.clone(), &columns).await?,
            };
            state.create_physical_plan(&plan).await
        })
    }

    /// The newest row decides about a record, unless the record has a patch or a hard delete.
    async fn latest(&self, state: &dyn Session, period: &Range<i64>, columns: &[&str]) -> Result<LogicalPlan> {
        let (source, end, identifier) = (&self.source, time(period.end), self.source.group.record_identifier_feature());
        let rows = rows_in(Arc::clone(&source.rows), period)?;
        let is_reset = ident(OPERATION).eq(lit(Operation::Reset.as_str()));
        let from = |start| {
            let rows = rows_in(Arc::clone(&source.rows), &(start..i64::MAX))?;
            rows.filter(ident(EVENT_TIME).lt(end.clone()).or(is_reset.clone()))
        };
        let needs_fold = source.patched.iter().fold(is_reset.clone(), |it, _| it.or(ident(FEATURES).is_not_null()));
        let records = Records::find(state, from(period.start)?.filter(needs_fold)?, identifier).await?;
        let newest = source.winners(rows.filter(not(records.contain(identifier)))?, &[&identifier.name], columns)?;
        let has_expired =
            ident(EXPIRES_AT).lt(end.clone()).or(ident(EXPIRES_AT).eq(end.clone()).and(ident(EVENT_NANOS).eq(lit(0))));
        let others = self.existing(newest.filter(has_expired.is_not_true())?, columns)?;
        if records.is_empty() {
            return Ok(others);
        }
        let events = from(i64::MIN)?.filter(records.contain(identifier))?;
        let with_time: Vec<_> = columns.iter().copied().filter(|it| *it != EVENT_TIME).chain([EVENT_TIME]).collect();
        let newest = folded(state, events, &source.group, Fold::Latest { end_us: period.end }, &with_time).await?;
        newest.filter(is_in(period))?.project(columns.iter().copied().map(ident))?.union(others)?.build()
    }

    async fn events(&self, state: &dyn Session, period: Range<i64>, columns: &[&str]) -> Result<LogicalPlan> {
        let (source, identifier) = (&self.source, self.source.group.record_identifier_feature().name.as_str());
        let keys = || [identifier, EVENT_TIME].map(ident);
        let plan_keys = |part: &Range<i64>| source.events_in(part, i64::MAX)?.project(keys())?.build();
        let rewritten = source.rewritten.lock().await.search(state, period.clone(), &plan_keys).await?;
        let sorted =
            |rows| self.existing(source.winners(rows, &[identifier, EVENT_TIME, EVENT_NANOS], columns)?, columns);
        let rows = source.events_in(&period, period.end)?;
        match rewritten {
            None => sorted(rows),
            Some(found) if found.is_empty() => self.existing(rows, columns),
            Some(found) => {
                let is_rewritten =
                    is_among(found, source.rows.schema().field_with_name(identifier)?.data_type().clone(), keys());
                let single = self.existing(rows.clone().filter(not(is_rewritten.clone()))?, columns)?;
                LogicalPlanBuilder::new(single).union(sorted(rows.filter(is_rewritten)?)?)?.build()
            }
        }
    }

    /// Leaves out deletes, and the keys that have left a scheduled view.
    fn existing(&self, rows: LogicalPlanBuilder, columns: &[&str]) -> Result<LogicalPlan> {
        let exists = match self.source.group.schedule {
            Some(_) if self.reading != Reading::EventsWithRemovedKeys => ident(PERIOD_END).is_not_null(),
            _ => not(ident(IS_DELETED)),
        };
        rows.filter(exists)?.project(columns.iter().copied().map(ident))?.build()
    }
}

impl TableProvider for EventTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::View
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        let support = |filter: &&Expr| match self.lower_bound(filter) {
            Some(_) => TableProviderFilterPushDown::Exact,
            None if self.selects_records(filter) => TableProviderFilterPushDown::Inexact,
            None => TableProviderFilterPushDown::Unsupported,
        };
        Ok(filters.iter().map(support).collect())
    }

    scan_by_plan_scan!();
}

fn rows_in(table: Arc<dyn TableProvider>, period: &Range<i64>) -> Result<LogicalPlanBuilder> {
    LogicalPlanBuilder::scan("events", provider_as_source(table), None)?.filter(is_in(period))
}

pub(super) fn is_in(period: &Range<i64>) -> Expr {
    let from = (period.start > i64::MIN).then(|| ident(EVENT_TIME).gt_eq(time(period.start)));
    let until = (period.end < i64::MAX).then(|| ident(EVENT_TIME).lt(time(period.end)));
    from.into_iter().chain(until).reduce(Expr::and).unwrap_or(lit(true))
}

fn time(micros: i64) -> Expr {
    lit(ScalarValue::TimestampMicrosecond(Some(micros), Some("UTC".into())))
}
