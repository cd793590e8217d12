//! The queries over the whole history of a feature group that jobs need.

use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{JoinType, ScalarValue};
use datafusion::functions_aggregate::expr_fn::max;
use datafusion::logical_expr::{Expr, cast};
use datafusion::prelude::{DataFrame, ident, lit};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use granary_offline_store::{
    EFFECTIVE_STAMP, EVENT_NANOS, EVENT_TIME, EXPIRES_AT, FEATURES, IS_DELETED, IS_ONLINE, MERGED_STAMP, OPERATION,
    OfflineTable, Operation, PRINCIPAL, PastLoad, REVERTED_STAMP, SEQUENCE, STREAM, WRITE_STAMP, WRITE_TIME,
};
use granary_proto::v1::RevertRequest;
use granary_types::{FeatureGroup, FeatureType};

use crate::Error;
use crate::joins::arrivals::effective_stamps;
use crate::tables::valid_rows::{is_restore, without_reverts};

/// The column that says whether a request selects an event.
pub const SELECTED: &str = "granary_selected";
/// A revert of up to so many records reads only the pages that may have these records.
const LISTED_KEYS_MAX: usize = 1_000;

type Batches = BoxStream<'static, Result<RecordBatch, Error>>;

/// The newest version of a group's table, with all its rows and features.
#[derive(Debug)]
pub struct TableHistory {
    /// `None` if the group has no table yet.
    pub table: Option<OfflineTable>,
    pub(super) group: Arc<FeatureGroup>,
    pub(super) rows: DataFrame,
}

impl TableHistory {
    /// All events of the records that have an event which `request` selects, sorted by record. Markers of expiries are left out.
    /// The columns are the features, those of provenance that a revert needs, and [`SELECTED`].
    ///
    /// # Errors
    /// If the query cannot be planned.
    pub fn of_selected_records(self, request: &RevertRequest) -> BoxFuture<'_, Result<Batches, Error>> {
        Box::pin(async move {
            let group = &self.group;
            let mut history = self.rows.filter(ident(OPERATION).not_eq(lit(Operation::Expire.as_str())))?;
            if let Some(table) = &self.table
                && let Some(served_from) = effective_stamps(group, table.load_history_of_version().await?)?
            {
                history = history.with_column(EFFECTIVE_STAMP, served_from)?;
            }
            let is_selected = is_selected_by(request);
            let identifier = &group.record_identifier_feature().name;
            let key = match group.record_identifier_feature().kind {
                // The sum makes 0 of -0, which is the same record.
                FeatureType::Fractional => ident(identifier) + lit(0.0),
                _ => ident(identifier),
            };
            let affected = history
                .clone()
                .filter(is_selected.clone())?
                .select([key.clone().alias("granary_affected")])?
                .distinct()?;
            // The files skip pages by a list of keys, but not by a join.
            let keys = affected.clone().limit(0, Some(LISTED_KEYS_MAX + 1))?.collect().await?;
            let keys =
                keys.iter().flat_map(|it| (0..it.num_rows()).map(|row| ScalarValue::try_from_array(it.column(0), row)));
            let keys = keys.map(|key| key.map(lit)).collect::<Result<Vec<_>, _>>()?;
            if keys.len() <= LISTED_KEYS_MAX {
                history =
                    history.filter(if keys.is_empty() { lit(false) } else { key.clone().in_list(keys, false) })?;
            }
            let features = group.schema.features().iter().map(|feature| feature.name.as_str());
            let provenance = [
                EVENT_TIME,
                EVENT_NANOS,
                WRITE_STAMP,
                OPERATION,
                IS_DELETED,
                SEQUENCE,
                EXPIRES_AT,
                REVERTED_STAMP,
                MERGED_STAMP,
                IS_ONLINE,
                EFFECTIVE_STAMP,
                FEATURES,
            ];
            let columns = features.chain(provenance).map(ident).chain([is_selected.alias(SELECTED)]);
            let history = history.select(columns.collect::<Vec<Expr>>())?;
            let rows = affected.join_on(history, JoinType::RightSemi, [ident("granary_affected").eq(key)])?;
            execute(rows.sort(vec![ident(identifier).sort(true, false)])?).await
        })
    }

    /// How far the event time of a put was ahead of its write at most, in microseconds.
    ///
    /// # Errors
    /// If the query fails.
    pub fn longest_lead_us(self) -> BoxFuture<'static, Result<i64, Error>> {
        Box::pin(async move {
            let micros = |name| cast(ident(name), DataType::Int64);
            let puts = self.rows.filter(is_any_of(&[Operation::Put]))?;
            let lead =
                puts.aggregate(Vec::new(), vec![max(micros(EVENT_TIME) - micros(WRITE_TIME))])?.collect().await?;
            Ok(lead.iter().flat_map(|it| it.column(0).as_primitive::<Int64Type>()).flatten().next().unwrap_or(0))
        })
    }

    /// The rows of a load that the table still has. The columns are the features, the event time, the stamp and the expiry.
    ///
    /// # Errors
    /// If the query cannot be planned.
    pub fn rows_of_load(self, load: &PastLoad) -> BoxFuture<'_, Result<Batches, Error>> {
        Box::pin(async move {
            let features = self.group.schema.features().iter().map(|feature| feature.name.as_str());
            let columns: Vec<Expr> =
                features.chain([EVENT_TIME, EVENT_NANOS, WRITE_STAMP, EXPIRES_AT]).map(ident).collect();
            execute(self.rows.filter(is_since(load).and(ident(STREAM).eq(lit(load.stream()))))?.select(columns)?).await
        })
    }

    /// The puts and deletes in both stores since a load began, unless they were reverted. The first columns are the record
    /// identifier, the event time and the stamp.
    ///
    /// # Errors
    /// If the query cannot be planned.
    pub fn writes_since(self, load: &PastLoad) -> BoxFuture<'_, Result<Batches, Error>> {
        let is_write = is_any_of(&[Operation::Put, Operation::Delete, Operation::Reset]);
        self.online_versions(is_since(load).and(ident(SEQUENCE).is_not_null()), is_write)
    }

    /// Like [`Self::writes_since`], for the events from the event time `first_us` on that have left a dead cell: soft deletes,
    /// puts that have expired at `now_us`, and hard deletes.
    ///
    /// # Errors
    /// If the query cannot be planned.
    pub fn endings(self, first_us: i64, now_us: i64) -> BoxFuture<'static, Result<Batches, Error>> {
        let time = |micros| lit(ScalarValue::TimestampMicrosecond(Some(micros), Some("UTC".into())));
        let is_expired = is_any_of(&[Operation::Put, Operation::RestorePut]).and(ident(EXPIRES_AT).lt_eq(time(now_us)));
        let is_ending = is_any_of(&[Operation::Delete, Operation::RestoreDelete, Operation::Reset]).or(is_expired);
        self.online_versions(ident(EVENT_TIME).gt_eq(time(first_us)), is_ending)
    }

    /// `scope` must also hold for the markers that revert the wanted events.
    fn online_versions(self, scope: Expr, is_wanted: Expr) -> BoxFuture<'static, Result<Batches, Error>> {
        Box::pin(async move {
            let identifier = self.group.record_identifier_feature().name.as_str();
            let sets_all = ident(FEATURES).is_null().or(ident(FEATURES).like(lit("%*")));
            let is_needed = ident(IS_ONLINE).and(is_wanted).and(sets_all).or(ident(REVERTED_STAMP).is_not_null());
            let columns = [identifier, EVENT_TIME, EVENT_NANOS, WRITE_STAMP, REVERTED_STAMP].map(ident);
            let (state, rows) = self.rows.filter(scope.and(is_needed))?.select(columns)?.into_parts();
            execute(DataFrame::new(state, without_reverts(rows, &self.group, lit(true))?)).await
        })
    }
}

fn is_selected_by(request: &RevertRequest) -> Expr {
    let time = |micros| lit(ScalarValue::TimestampMicrosecond(Some(micros), Some("UTC".into())));
    let is_in_period = ident(WRITE_TIME)
        .gt_eq(time(request.written_from_us))
        .and(ident(WRITE_TIME).lt(time(request.written_until_us)))
        .and(ident(REVERTED_STAMP).is_null())
        .and(is_restore().is_not_true());
    match request.principal.as_str() {
        "" => is_in_period,
        principal => is_in_period.and(ident(PRINCIPAL).eq(lit(principal))),
    }
}

fn is_any_of(operations: &[Operation]) -> Expr {
    ident(OPERATION).in_list(operations.iter().map(|operation| lit(operation.as_str())).collect(), false)
}

fn is_since(load: &PastLoad) -> Expr {
    ident(WRITE_STAMP).gt_eq(lit(load.write_times_us.start * 1_000))
}

async fn execute(query: DataFrame) -> Result<Batches, Error> {
    Ok(query.execute_stream().await?.err_into().boxed())
}
