//! Orders Fractional event times that are closer than a double can tell, which is about 0.2 µs.
//!
//! `ORDER BY event_time DESC, write_time DESC` asks for a record's latest row. The online store goes by the exact event time
//! before it goes by the write time. So the exact time is put between these two keys, where the rows still have it.

use arrow::datatypes::DataType;
use datafusion::common::{Column, DFSchema, ExprSchema, Result};
use datafusion::functions::math::expr_fn::abs;
use datafusion::logical_expr::{Expr, SortExpr, cast, lit, when};
use granary_offline_store::{API_INVOCATION_TIME, EVENT_NANOS, EVENT_TIME, WRITE_STAMP, WRITE_TIME};

use super::OrderEventTimes;

/// More than a double is off until the year 9999, in seconds.
const ROUNDING_MAX: f64 = 1e-4;

impl OrderEventTimes {
    /// Adds the exact time to `keys` if they ask for the latest row, and `schema` has it. Returns whether it did.
    pub(super) fn add_exact_time(&self, keys: &mut Vec<SortExpr>, schema: &DFSchema) -> Result<bool> {
        let time_before_write = |pair: &[SortExpr]| match (&pair[0].expr, &pair[1].expr) {
            (Expr::Column(time), Expr::Column(write))
                if self.fractional.contains(&time.name.to_lowercase())
                    && schema.field_from_column(time).is_ok_and(|field| field.data_type() == &DataType::Float64)
                    && [WRITE_TIME, API_INVOCATION_TIME, WRITE_STAMP].contains(&write.name.as_str()) =>
            {
                Some(time.clone())
            }
            _ => None,
        };
        let Some((time, at)) = keys.windows(2).zip(1..).find_map(|(pair, at)| Some((time_before_write(pair)?, at)))
        else {
            return Ok(false);
        };
        let exact = [EVENT_TIME, EVENT_NANOS].map(|name| Column::new(time.relation.clone(), name));
        if !exact.iter().all(|column| schema.has_column(column)) {
            return Ok(false);
        }
        // An ordinary feature may be named like the event time of another group.
        let micros = cast(cast(Expr::Column(exact[0].clone()), DataType::Int64), DataType::Float64);
        let is_event_time = abs(Expr::Column(time) - micros / lit(1e6)).lt(lit(ROUNDING_MAX));
        for column in exact.into_iter().rev() {
            let key = when(is_event_time.clone(), Expr::Column(column)).end()?;
            keys.insert(at, keys[at - 1].with_expr(key));
        }
        Ok(true)
    }
}
