//! The table `"<name>$statistics"`, with a row for each feature and hour of event time.

use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::datatypes::{DataType, SchemaRef, TimeUnit};
use datafusion::catalog::streaming::StreamingTable;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::ScalarValue;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::logical_expr::{BinaryExpr, Expr, Operator, TableProviderFilterPushDown, TableType};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::PartitionStream;
use datafusion::physical_plan::{ExecutionPlan, SendableRecordBatchStream};
use futures::TryStreamExt;
use futures::future::BoxFuture;
use granary_auth::HiddenFeatures;
use granary_statistics::{StatisticsStore, hourly_rows, hourly_schema};
use granary_types::{FeatureGroup, FeatureOrdinal};

use crate::type_erased::scan_by_plan_scan;

/// The statistics of the features that a caller may read.
#[derive(Debug, Clone)]
pub(super) struct StatisticsTable {
    store: StatisticsStore,
    group: Arc<FeatureGroup>,
    features: Vec<FeatureOrdinal>,
    hours_us: RangeInclusive<i64>,
    schema: SchemaRef,
}

impl StatisticsTable {
    pub(super) fn new(store: StatisticsStore, group: &Arc<FeatureGroup>, hidden: &HiddenFeatures) -> Self {
        let features = group.schema.features().iter().map(|feature| feature.ordinal).filter(|it| !hidden.contains(*it));
        Self {
            store,
            group: Arc::clone(group),
            features: features.collect(),
            hours_us: i64::MIN..=i64::MAX,
            schema: hourly_schema(),
        }
    }

    /// Leaves out days and features that a comparison with a constant excludes.
    fn prune(&mut self, filter: &Expr) {
        let Expr::BinaryExpr(BinaryExpr { left, op, right }) = filter else { return };
        let (Expr::Column(column), Expr::Literal(value, _)) = (&**left, &**right) else { return };
        if let ("feature", Operator::Eq, Some(Some(name))) = (column.name(), op, value.try_as_str()) {
            let named = self.group.schema.by_name(name).map(|feature| feature.ordinal);
            self.features.retain(|ordinal| Some(*ordinal) == named);
        }
        let time = value.cast_to(&DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())));
        let ("hour", Ok(ScalarValue::TimestampMicrosecond(Some(time), _))) = (column.name(), time) else { return };
        let (mut first, mut last) = self.hours_us.clone().into_inner();
        if matches!(op, Operator::Eq | Operator::Gt | Operator::GtEq) {
            first = first.max(time);
        }
        if matches!(op, Operator::Eq | Operator::Lt | Operator::LtEq) {
            last = last.min(time);
        }
        self.hours_us = first..=last;
    }

    fn plan_scan<'a>(
        &'a self,
        state: &'a dyn Session,
        projection: Option<&'a Vec<usize>>,
        filters: &'a [Expr],
        limit: Option<usize>,
    ) -> BoxFuture<'a, Result<Arc<dyn ExecutionPlan>>> {
        Box::pin(async move {
            let mut pruned = self.clone();
            filters.iter().for_each(|filter| pruned.prune(filter));
            StreamingTable::try_new(Arc::clone(&self.schema), vec![Arc::new(pruned)])?
                .scan(state, projection, &[], limit)
                .await
        })
    }
}

impl TableProvider for StatisticsTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        Ok(vec![TableProviderFilterPushDown::Inexact; filters.len()])
    }

    scan_by_plan_scan!();
}

impl PartitionStream for StatisticsTable {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        let Self { store, group, features, hours_us, schema } = self.clone();
        let rows = hourly_rows(store, group, features.into(), hours_us);
        let rows = rows.map_err(|error| DataFusionError::External(Box::new(granary_types::Error::from(error))));
        Box::pin(RecordBatchStreamAdapter::new(schema, rows))
    }
}
