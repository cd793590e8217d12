//! The statistics of each feature and hour of event time as rows, for SQL.

use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::array::{
    ArrayRef, BooleanArray, Float64Array, Int64Array, ListArray, ListBuilder, RecordBatch, StringArray, StringBuilder,
    TimestampMicrosecondArray,
};
use arrow::datatypes::{Float64Type, Int64Type, SchemaRef};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use granary_proto::internal::{FeatureSketch, Summaries, Summary};
use granary_proto::v1::Distribution;
use granary_types::{Feature, FeatureGroup, FeatureOrdinal};

use crate::sample::is_measured;
use crate::sketch::distribution;
use crate::{DAY_US, Error, StatisticsStore, compute};

/// The columns of quantiles, with their indexes in a [`Distribution`].
const QUANTILES: [(&str, usize); 7] =
    [("min", 0), ("p05", 2), ("p25", 10), ("p50", 20), ("p75", 30), ("p95", 38), ("max", 40)];

struct Row<'a> {
    hour: &'a Summary,
    feature: &'a Feature,
    /// `None` if no sampled row of the hour sets the feature.
    distribution: Option<Distribution>,
}

impl Row<'_> {
    fn sketch(&self) -> Option<&FeatureSketch> {
        self.hour.features.get(usize::from(self.feature.ordinal.0))
    }

    /// Without the patches of other features.
    fn puts(&self) -> u64 {
        let without_values = if self.sketch().is_some_and(|it| it.unset > 0) { 0 } else { self.hour.puts };
        self.distribution.as_ref().map_or(without_values, |it| it.rows)
    }

    /// Whether a column is not exact, also because a double cannot hold an integer.
    fn is_estimate(&self) -> bool {
        let is_rounded = |integer: &i64| *integer as f64 as i128 != i128::from(*integer);
        let sampled = self.sketch().map_or(0, |it| it.sampled_rows);
        self.distribution
            .as_ref()
            .map_or(self.hour.puts > sampled, |it| it.is_estimate || it.integer_quantiles.iter().any(is_rounded))
    }
}

/// The columns of [`hourly_rows`].
pub fn hourly_schema() -> SchemaRef {
    to_batch(&[]).expect("the columns have no rows").schema()
}

/// A row for each of `features` and each hour with events, in a batch for each day. Days outside of `hours_us` are left
/// out.
pub fn hourly_rows(
    store: StatisticsStore,
    group: Arc<FeatureGroup>,
    features: Arc<[FeatureOrdinal]>,
    hours_us: RangeInclusive<i64>,
) -> BoxStream<'static, Result<RecordBatch, Error>> {
    let days = async move {
        let mut manifest = store.read_manifest().await?;
        let wanted = hours_us.start().div_euclid(DAY_US)..=hours_us.end().div_euclid(DAY_US);
        manifest.days.retain(|day, _| wanted.contains(day));
        Ok::<_, Error>(stream::iter(manifest.days).then(move |(day, name)| {
            let (store, group, features) = (store.clone(), Arc::clone(&group), Arc::clone(&features));
            async move {
                let hours: Summaries = match store.object(&name).await {
                    Err(Error::Missing(_)) => store.read_named(|manifest| manifest.days.get(&day)).await?,
                    hours => hours?,
                };
                compute(&store.runtime, move || rows_of_day(&group, &features, &hours)).await
            }
        }))
    };
    stream::once(days).try_flatten().boxed()
}

fn rows_of_day(group: &FeatureGroup, features: &[FeatureOrdinal], hours: &Summaries) -> Result<RecordBatch, Error> {
    let mut rows = Vec::new();
    for hour in &hours.periods {
        for feature in features.iter().filter_map(|ordinal| group.schema.by_ordinal(*ordinal)) {
            let sketch = hour.features.get(usize::from(feature.ordinal.0));
            let describe = |sketch| distribution(sketch, hour.puts, is_measured(group, feature.ordinal));
            let distribution = sketch.map(describe).transpose()?.flatten();
            rows.push(Row { hour, feature, distribution });
        }
    }
    to_batch(&rows)
}

fn to_batch(rows: &[Row<'_>]) -> Result<RecordBatch, Error> {
    let distributions = || rows.iter().map(|row| row.distribution.as_ref());
    let counts = |count: &dyn Fn(&Row<'_>) -> Option<u64>| -> ArrayRef {
        Arc::new(rows.iter().map(|row| count(row).map(u64::cast_signed)).collect::<Int64Array>())
    };
    let hours = TimestampMicrosecondArray::from_iter_values(rows.iter().map(|row| row.hour.start_us));
    let mut columns: Vec<(&str, ArrayRef)> = vec![
        ("hour", Arc::new(hours.with_timezone("UTC"))),
        ("feature", Arc::new(StringArray::from_iter_values(rows.iter().map(|row| &row.feature.name)))),
        ("puts", counts(&|row| Some(row.puts()))),
        ("deletes", counts(&|row| Some(row.hour.deletes))),
        ("sampled_rows", counts(&|row| Some(row.distribution.as_ref().map_or(0, |it| it.sampled_rows)))),
        ("nulls", counts(&|row| row.distribution.as_ref().map(|it| (it.null_share * it.rows as f64).round() as u64))),
        (
            "distinct_values",
            counts(&|row| row.distribution.as_ref().map(|it| it.distinct_values).filter(|count| *count > 0)),
        ),
    ];
    for (name, index) in QUANTILES {
        columns.push((
            name,
            Arc::new(distributions().map(|it| it?.quantiles.get(index).copied()).collect::<Float64Array>()),
        ));
    }
    let mut values = ListBuilder::new(StringBuilder::new());
    values.extend(distributions().map(|it| it.map(|it| it.frequent_values.iter().map(|value| Some(&value.value)))));
    let shares = distributions().map(|it| it.map(|it| it.frequent_values.iter().map(|value| Some(value.share))));
    columns.push(("frequent_values", Arc::new(values.finish())));
    columns.push(("frequent_shares", Arc::new(ListArray::from_iter_primitive::<Float64Type, _, _>(shares))));
    let integers = distributions().map(|it| it.map(|it| &it.integer_quantiles).filter(|all| !all.is_empty()));
    let integers = integers.map(|all| all.map(|all| QUANTILES.map(|(_, index)| all.get(index).copied())));
    columns.push(("integer_quantiles", Arc::new(ListArray::from_iter_primitive::<Int64Type, _, _>(integers))));
    columns.push(("omitted_values", counts(&|row| row.distribution.as_ref().map(|it| it.omitted_values))));
    columns.push(("is_estimate", Arc::new(rows.iter().map(|row| Some(row.is_estimate())).collect::<BooleanArray>())));
    Ok(RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(name, column)| (name, column, true)))?)
}
