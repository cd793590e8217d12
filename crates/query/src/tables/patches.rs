//! Tables whose patches have the values that the rule of a record gives, in place of the copies in their rows.
//!
//! A first scan finds the records with patches. Only their rows are sorted, and pass [`fold`].

mod corrections;
mod event;
pub(crate) mod fold;
pub(crate) mod records;

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::ScalarValue;
use datafusion::datasource::provider_as_source;
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, LogicalPlanBuilder, TableProviderFilterPushDown, TableType, ident, lit};
use datafusion::physical_plan::ExecutionPlan;
use futures::future::BoxFuture;
use granary_offline_store::{EVENT_TIME, EXPIRES_AT, FEATURES, Markers};
use granary_types::FeatureGroup;

use self::fold::{COUNTS_FROM, Fold, folded};
use self::records::Records;
use crate::type_erased::scan_by_plan_scan;

/// Whether a table, whose files have these markers, has patches or updates.
pub(crate) fn has_patches(table: &dyn TableProvider, markers: &[Markers]) -> bool {
    markers.iter().any(|markers| markers.has_patches) && table.schema().index_of(FEATURES).is_ok()
}

/// A table in which the results of a fold take the place of the patches.
#[derive(Debug, Clone)]
pub(crate) struct PatchedTable {
    pub(crate) group: Arc<FeatureGroup>,
    /// Has the other rows.
    rows: Arc<dyn TableProvider>,
    /// The same without reverted events.
    events: Arc<dyn TableProvider>,
    fold: Fold,
    /// Older patches are left out. In microseconds.
    from_us: Option<i64>,
    /// If set, the table has only those of these records that have patches, and keeps the rows of their patches too.
    only: Option<Records>,
}

impl PatchedTable {
    /// A table of [`Fold::Rows`]. `events` are `rows` without reverted events.
    pub(crate) fn new(group: Arc<FeatureGroup>, rows: Arc<dyn TableProvider>, events: Arc<dyn TableProvider>) -> Self {
        Self { group, rows, events, fold: Fold::Rows, from_us: None, only: None }
    }

    /// A table of [`Fold::Corrections`], which is right for the events from a time on.
    pub(crate) fn corrections(&self, from_us: i64, until_us: i64, as_known: bool) -> Self {
        Self { fold: Fold::Corrections { until_us, as_known }, from_us: Some(from_us), ..self.clone() }
    }

    /// Every version of every event of some records, if they have patches.
    pub(crate) fn of_records(self, records: Records) -> Self {
        Self { only: Some(records), ..self }
    }

    /// Whether the result of a fold may have another value in a column than the row of its patch.
    fn changes(&self, column: &str) -> bool {
        let feature = self.group.schema.by_name(column);
        match self.fold {
            Fold::Rows => {
                column == EXPIRES_AT || feature.is_some_and(|it| !self.group.is_key_or_event_time(it.ordinal))
            }
            _ => feature.is_none_or(|it| it.ordinal != self.group.record_identifier),
        }
    }

    fn plan_scan<'a>(
        &'a self,
        state: &'a dyn Session,
        projection: Option<&'a Vec<usize>>,
        filters: &'a [Expr],
        _: Option<usize>,
    ) -> BoxFuture<'a, Result<Arc<dyn ExecutionPlan>>> {
        Box::pin(async move {
            let (schema, identifier) = (self.schema(), self.group.record_identifier_feature());
            let indexes = projection.cloned().unwrap_or_else(|| (0..schema.fields().len()).collect());
            let columns: Vec<_> = indexes.into_iter().map(|index| schema.field(index).name().as_str()).collect();
            let scan = |table: &Arc<dyn TableProvider>, filter| {
                LogicalPlanBuilder::scan("rows", provider_as_source(Arc::clone(table)), None)?.filter(filter)
            };
            let all = |is_wanted: &dyn Fn(&str) -> bool| {
                let wanted = filters.iter().filter(|it| it.column_refs().iter().all(|column| is_wanted(&column.name)));
                wanted.cloned().fold(lit(true), Expr::and)
            };
            let is_replaced = match self.fold {
                Fold::Rows => ident(FEATURES).not_like(lit("%*")),
                _ => lit(true),
            };
            let is_replaced = ident(FEATURES).is_not_null().and(is_replaced);
            let mut records = Records::default();
            if self.fold != Fold::Rows || columns.iter().any(|column| self.changes(column)) {
                let from =
                    |us| ident(EVENT_TIME).gt_eq(lit(ScalarValue::TimestampMicrosecond(Some(us), Some("UTC".into()))));
                let conditions = self.from_us.filter(|us| *us > i64::MIN).map(from).into_iter();
                let conditions = conditions.chain(self.only.iter().map(|only| only.contain(identifier)));
                let is_patch = conditions.fold(is_replaced.clone().and(all(&|it| !self.changes(it))), Expr::and);
                records = Records::find(state, scan(&self.rows, is_patch)?, identifier).await?;
            }
            let stays = match (&self.only, records.is_empty()) {
                (Some(_), _) => records.contain(identifier),
                (None, true) if self.fold == Fold::Rows => lit(true),
                (None, _) => is_replaced.is_not_true(),
            };
            let stored = |name: &&str| match *name {
                COUNTS_FROM => lit(ScalarValue::Int64(None)).alias(COUNTS_FROM),
                name => ident(name),
            };
            let mut plan = scan(&self.rows, stays.and(all(&|_| true)))?.project(columns.iter().map(stored))?;
            if !records.is_empty() {
                let events = scan(&self.events, records.contain(identifier).and(all(&|it| it == identifier.name)))?;
                plan = plan.union(folded(state, events, &self.group, self.fold, &columns).await?.build()?)?;
            }
            state.create_physical_plan(&plan.build()?).await
        })
    }
}

impl TableProvider for PatchedTable {
    fn schema(&self) -> SchemaRef {
        let added = (self.fold != Fold::Rows).then(|| Field::new(COUNTS_FROM, DataType::Int64, true));
        let stored = self.rows.schema();
        let fields = stored.fields().iter().map(|field| field.as_ref().clone().with_nullable(true));
        Arc::new(Schema::new(fields.chain(added).collect::<Vec<_>>()))
    }

    fn table_type(&self) -> TableType {
        TableType::View
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        Ok(vec![TableProviderFilterPushDown::Inexact; filters.len()])
    }

    scan_by_plan_scan!();
}
