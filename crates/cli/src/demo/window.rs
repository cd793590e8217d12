//! The feature view of the demo: the weather of the last week at each airport. The served values are compared with a
//! training set, and with the input files.

use std::collections::BTreeMap;

use anyhow::Context;
use arrow::array::RecordBatch;
use granary_proto::v1;

use super::Demo;
use super::check::{close, equal};
use super::columns::floats;
use super::input::Input;
use super::summary::Summary;
use crate::client::{JobsClient, QueryClient, StoreClient, arrow_batches};

const VIEW: &str = "recent_weather";
const DEFINITION: &str = "CREATE FEATURE VIEW recent_weather AS SELECT origin, \
    avg(temp) OVER last ('7d') AS mean_temp FROM weather GROUP BY origin";
const FEATURE: &str = "mean_temp_7d";
const AIRPORTS: [&str; 3] = ["EWR", "JFK", "LGA"];
/// The window at the end of the data.
const TAIL: &str = "2013-12-24T00:00:00Z";
const CUT_OFF: &str = "2013-12-31T00:00:00Z";
const CUT_OFF_US: i64 = 1_388_448_000_000_000;

/// Defines the view on the existing history, and checks its values.
pub(super) async fn last_week(demo: &Demo, summary: &mut Summary) -> anyhow::Result<()> {
    let (step, started) = (demo.progress.wait("filling a feature view"), demo.runtime.instant());
    demo.client.call(StoreClient::define, v1::DefineRequest { sql: DEFINITION.to_owned() }).await?;
    let repair = v1::RepairFeatureViewRequest { name: VIEW.to_owned(), rebuild: false };
    demo.client.call(JobsClient::repair_feature_view, repair).await?;
    step.finish(&format!("ready in {:.1} s", started.elapsed().as_secs_f64()));
    summary.add_step("feature view: filled from the history", 0, "", started.elapsed());

    let (mut result, mut rows) = (Ok(()), Vec::new());
    for airport in AIRPORTS {
        let served = served(demo, airport).await?;
        result = result.and(equal(airport, served, in_training_set(demo, airport).await?));
        result = result.and(close(airport, served, expected(&demo.weather, airport)));
        rows.push(vec![airport.to_owned(), served.map_or_else(String::new, |mean| format!("{mean:.1} F"))]);
    }
    summary.add_check("a window has the same value online, in a training set and in the input", result);
    summary.add_table(
        "avg(temp) OVER last ('7d'), served at the end of 2013",
        &crate::output::table(&["origin", FEATURE], &rows),
    );
    Ok(())
}

async fn served(demo: &Demo, airport: &str) -> anyhow::Result<Option<f64>> {
    let request = v1::GetFeaturesRequest {
        keys: vec![v1::EntityKeys { name: String::new(), record_identifiers: vec![airport.to_owned()] }],
        selections: vec![v1::FeatureSelection { feature_group: VIEW.to_owned(), ..Default::default() }],
        format: v1::FeaturesFormat::Arrow.into(),
        at_us: Some(CUT_OFF_US),
        ..Default::default()
    };
    let response = demo.client.call(StoreClient::get_features, request).await?;
    first_value(&arrow_batches(&response.selections.first().context("the response is empty")?.arrow)?)
}

async fn in_training_set(demo: &Demo, airport: &str) -> anyhow::Result<Option<f64>> {
    let (feature_group, spine_key_column) = (VIEW.to_owned(), "origin".to_owned());
    let request = v1::PointInTimeJoinRequest {
        spine_sql: format!("SELECT '{airport}' AS origin, '{CUT_OFF}' AS cut_off"),
        cut_off_column: "cut_off".to_owned(),
        joins: vec![v1::JoinedFeatureGroup { feature_group, spine_key_column, ..Default::default() }],
        ..Default::default()
    };
    first_value(&demo.client.rows(QueryClient::point_in_time_join, request).await?)
}

fn first_value(batches: &[RecordBatch]) -> anyhow::Result<Option<f64>> {
    let batch = batches.iter().find(|batch| batch.num_rows() > 0).context("the result has no row")?;
    Ok(floats(batch, FEATURE)?.iter().next().flatten())
}

fn expected(weather: &Input, airport: &str) -> Option<f64> {
    let rows = weather.records.iter().filter(|row| weather.id(row) == airport);
    let by_time: BTreeMap<_, _> =
        rows.map(|row| (weather.event_time(row), row.text(weather.index_of("temp")))).collect();
    let values = by_time.range(TAIL..CUT_OFF).filter_map(|(_, text)| (*text)?.parse::<f64>().ok());
    let (count, sum) = values.fold((0.0, 0.0), |(count, sum), value| (count + 1.0, sum + value));
    (count > 0.0).then(|| sum / count)
}
