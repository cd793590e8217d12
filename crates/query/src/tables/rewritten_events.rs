//! Remembers which events of a table have several rows, so that only these rows need a sort. The runs of a backfill
//! read overlapping periods, and search each moment only once.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray};
use arrow::datatypes::{DataType, TimestampMicrosecondType};
use datafusion::catalog::Session;
use datafusion::error::Result;
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::logical_expr::{ColumnarValue, Expr, LogicalPlan, Volatility, create_udf};
use datafusion::physical_plan::{SendableRecordBatchStream, execute_stream};
use futures::TryStreamExt;
use futures::future::BoxFuture;

use super::timestamp;
use crate::repeats::{Identities, IdentitySet, identity, record_hashes};

/// With more rewritten events, which take about 20 MB, all rows are sorted.
const EVENTS_MAX: usize = 1 << 20;
/// A period whose hashes take more memory is split.
const HASH_BYTES_MAX: usize = 256 << 20;
/// While other queries have the memory, a period is split only down to this size, and then all rows are sorted.
const HASH_BYTES_MIN: usize = 1 << 20;

/// Plans the record identifiers and the event times of the rows in a period.
type PlanKeys<'a> = &'a (dyn Fn(&Range<i64>) -> Result<LogicalPlan> + Sync);

/// The result of the searches so far. Times are in microseconds.
#[derive(Debug, Default)]
pub(super) struct RewrittenEvents {
    searched: Range<i64>,
    found: Arc<IdentitySet>,
}

impl RewrittenEvents {
    /// Returns at least the rewritten events of a period; `None` if these are too many.
    pub(super) fn search<'a>(
        &'a mut self,
        state: &'a dyn Session,
        period: Range<i64>,
        keys: PlanKeys<'a>,
    ) -> BoxFuture<'a, Result<Option<Arc<IdentitySet>>>> {
        Box::pin(async move {
            if self.searched.is_empty() || period.end < self.searched.start || self.searched.end < period.start {
                *self = Self { searched: period.start..period.start, found: Arc::default() };
            }
            let mut parts = vec![period.start..self.searched.start, self.searched.end..period.end];
            parts.retain(|part| !part.is_empty());
            while let Some(part) = parts.pop() {
                let batches = execute_stream(state.create_physical_plan(&keys(&part)?).await?, state.task_ctx())?;
                match hash_all(state, batches).await? {
                    Ok(all) => match all.into_repeats(2 * EVENTS_MAX) {
                        Some(found) if self.found.len() + found.len() <= EVENTS_MAX => {
                            Arc::make_mut(&mut self.found).extend(found)
                        }
                        _ => return Ok(None),
                    },
                    Err(Some(middle)) if middle > part.start => parts.extend([part.start..middle, middle..part.end]),
                    Err(_) => return Ok(None),
                }
            }
            self.searched = period.start.min(self.searched.start)..period.end.max(self.searched.end);
            Ok(Some(Arc::clone(&self.found)))
        })
    }
}

/// The identities of all rows. If they do not fit into memory, the inner error has a time at which to split the period.
async fn hash_all(
    state: &dyn Session,
    mut batches: SendableRecordBatchStream,
) -> Result<Result<Identities, Option<i64>>> {
    let memory = MemoryConsumer::new("search for rewritten events").register(&state.runtime_env().memory_pool);
    let (mut all, mut sample) = (Identities::default(), Vec::new());
    while let Some(batch) = batches.try_next().await? {
        identities(batch.columns()).for_each(|identity| all.push(identity));
        sample
            .extend(batch.column(1).as_primitive::<TimestampMicrosecondType>().values().iter().step_by(1_024).copied());
        let bytes = all.memory_bytes();
        if bytes > HASH_BYTES_MAX || memory.try_resize(bytes).is_err() {
            sample.sort_unstable();
            return Ok(Err(sample.get(sample.len() / 2).copied().filter(|_| bytes >= HASH_BYTES_MIN)));
        }
    }
    Ok(Ok(all))
}

/// `columns` are record identifiers and event times.
fn identities(columns: &[ArrayRef]) -> impl Iterator<Item = u64> {
    let times = columns[1].as_primitive::<TimestampMicrosecondType>().values().iter();
    times.zip(record_hashes(&columns[0])).map(|(time, record)| identity(*time, record.unwrap_or(0)))
}

/// Whether a row's event is among `found`. `keys` are its record identifier, of the type `identifier`, and its event time.
pub(super) fn is_among(found: Arc<IdentitySet>, identifier: DataType, keys: [Expr; 2]) -> Expr {
    let test = move |arguments: &[ColumnarValue]| {
        let results: Vec<_> =
            identities(&ColumnarValue::values_to_arrays(arguments)?).map(|it| found.contains(&it)).collect();
        Ok(ColumnarValue::Array(Arc::new(BooleanArray::from(results))))
    };
    create_udf(
        "granary_is_rewritten",
        vec![identifier, timestamp()],
        DataType::Boolean,
        Volatility::Immutable,
        Arc::new(test),
    )
    .call(keys.into())
}
