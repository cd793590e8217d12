//! A set of records, by the hashes of their identifiers. A scan can test it without a join, which could not spill.

use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray};
use arrow::datatypes::DataType;
use datafusion::catalog::Session;
use datafusion::error::Result;
use datafusion::logical_expr::{ColumnarValue, Expr, LogicalPlanBuilder, Volatility, create_udf, ident, lit};
use datafusion::physical_plan::{SendableRecordBatchStream, execute_stream};
use futures::TryStreamExt;
use futures::future::BoxFuture;
use granary_ingest::columns::arrow_type;
use granary_types::Feature;

use crate::repeats::{IdentitySet, record_hashes};

/// More records, which take about 20 MB, count as all records.
const RECORDS_MAX: usize = 1 << 20;

/// At least the records that were found.
#[derive(Debug, Clone, Default)]
pub(crate) struct Records {
    hashes: Arc<IdentitySet>,
    has_all: bool,
}

impl Records {
    /// The records with these hashes.
    pub(crate) fn of(hashes: impl Iterator<Item = u64>) -> Self {
        Self { hashes: Arc::new(hashes.collect()), has_all: false }
    }

    /// The records of some rows.
    pub(crate) fn find<'a>(
        state: &'a dyn Session,
        rows: LogicalPlanBuilder,
        identifier: &'a Feature,
    ) -> BoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            let plan = state.create_physical_plan(&rows.project([ident(&identifier.name)])?.build()?).await?;
            Self::collect(execute_stream(plan, state.task_ctx())?).await
        })
    }

    /// The records whose identifiers are in the first column.
    pub(crate) async fn collect(mut batches: SendableRecordBatchStream) -> Result<Self> {
        let mut hashes = IdentitySet::default();
        while let Some(batch) = batches.try_next().await? {
            hashes.extend(record_hashes(batch.column(0)).into_iter().flatten());
            if hashes.len() > RECORDS_MAX {
                return Ok(Self { has_all: true, ..Self::default() });
            }
        }
        Ok(Self { hashes: Arc::new(hashes), has_all: false })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.hashes.is_empty() && !self.has_all
    }

    /// Whether a row is of one of the records.
    pub(crate) fn contain(&self, identifier: &Feature) -> Expr {
        if self.hashes.is_empty() {
            return lit(self.has_all);
        }
        let hashes = Arc::clone(&self.hashes);
        let test = move |arguments: &[ColumnarValue]| {
            let records = record_hashes(&ColumnarValue::values_to_arrays(arguments)?[0]).into_iter();
            let results: Vec<_> = records.map(|record| record.is_some_and(|hash| hashes.contains(&hash))).collect();
            Ok(ColumnarValue::Array(Arc::new(BooleanArray::from(results)) as ArrayRef))
        };
        let types = vec![arrow_type(identifier)];
        create_udf("granary_is_among", types, DataType::Boolean, Volatility::Immutable, Arc::new(test))
            .call(vec![ident(&identifier.name)])
    }
}
