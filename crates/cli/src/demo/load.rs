//! Creates the feature groups, and puts every record until it is acknowledged.

use std::collections::HashMap;

use anyhow::Context;
use futures::{StreamExt, TryStreamExt, stream};
use granary_proto::convert::kind_of_code;
use granary_proto::v1::{
    BatchWriteRecordRequest, CreateFeatureGroupRequest, DescribeFeatureGroupRequest, FeatureValue, OfflineConfig,
    OnlineConfig, PutRecordRequest, Value, value,
};
use granary_types::{Error, ErrorKind};

use super::Demo;
use super::history::{Before, Rows, rows_of, wait_until_caught_up};
use super::input::{Input, Row};
use super::retry::Retry;
use super::summary::{Summary, thousands};
use crate::client::StoreClient;
use crate::progress::Step;

/// The number of records in one request, which has about 150 KB.
const BATCH_RECORDS: usize = 500;
/// The number of requests in flight, which keep all shards busy. Their 4,000 records are far below the limit of a
/// router.
const BATCHES_IN_FLIGHT: usize = 8;

/// The number of acknowledged records, by feature group.
pub(super) type Acknowledged = HashMap<&'static str, usize>;

/// Creates both feature groups, unless they exist from an earlier run.
pub(super) async fn create_groups(demo: &Demo) -> anyhow::Result<Before> {
    let mut before = Before::new();
    for input in [&demo.weather, &demo.flights] {
        let created = demo.client.call(StoreClient::create_feature_group, create_request(input)).await;
        let rows = match created {
            Ok(_) => {
                demo.progress.print(&format!("created feature group {}", input.group));
                Rows::default()
            }
            Err(error) if error.kind == ErrorKind::InUse => history_of_earlier_run(demo, input).await?,
            Err(error) => return Err(error.into()),
        };
        before.insert(input.group, rows);
    }
    Ok(before)
}

fn create_request(input: &Input) -> CreateFeatureGroupRequest {
    CreateFeatureGroupRequest {
        name: input.group.to_owned(),
        features: input.definitions(),
        record_identifier_feature: input.identifier.to_owned(),
        event_time_feature: "time_hour".to_owned(),
        online: Some(OnlineConfig::default()),
        offline: Some(OfflineConfig::default()),
        description: "created by granary demo".to_owned(),
        ..CreateFeatureGroupRequest::default()
    }
}

/// Reads the history of a group that exists from an earlier run.
///
/// # Errors
/// `InUse` if the group has other features.
async fn history_of_earlier_run(demo: &Demo, input: &Input) -> anyhow::Result<Rows> {
    let request = DescribeFeatureGroupRequest { name: input.group.to_owned() };
    let group = demo.client.call(StoreClient::describe_feature_group, request).await?;
    if group.features != input.definitions() {
        let message = format!("feature group {} exists and has other features than the demo needs", input.group);
        return Err(Error::new(ErrorKind::InUse, message).into());
    }
    wait_until_caught_up(demo, input.group).await?;
    let rows = rows_of(demo, input.group).await?;
    demo.progress.print(&format!("found feature group {} with {} versions", input.group, thousands(rows.put)));
    Ok(rows)
}

/// Puts every record of both inputs through the router.
pub(super) async fn put_all(demo: &Demo, summary: &mut Summary) -> anyhow::Result<Acknowledged> {
    let mut acknowledged = Acknowledged::new();
    for input in [&demo.weather, &demo.flights] {
        let step = demo.progress.count(&format!("putting {}", input.group), input.records.len(), "records");
        let started = demo.runtime.instant();
        let batch_step = &step;
        let counts = stream::iter(input.records.chunks(BATCH_RECORDS))
            .map(|rows| async move { put_batch(demo, input, rows, batch_step).await })
            .buffer_unordered(BATCHES_IN_FLIGHT)
            .try_collect::<Vec<usize>>()
            .await
            .with_context(|| format!("put {}", input.group))?;
        let (count, took) = (counts.iter().sum(), started.elapsed());
        step.finish(&format!("{} records in {:.1} s", thousands(count), took.as_secs_f64()));
        summary.add_step(format!("put {} (replicated, fsynced on a majority)", input.group), count, "records", took);
        acknowledged.insert(input.group, count);
    }
    Ok(acknowledged)
}

/// Puts records until each is acknowledged. Returns their number.
async fn put_batch(demo: &Demo, input: &Input, rows: &[Row], step: &Step) -> anyhow::Result<usize> {
    // Retries have the same write id, so that a write with an unknown outcome is applied only once.
    let ids: Vec<u128> = rows.iter().map(|_| demo.runtime.random_id()).collect();
    let mut pending: Vec<usize> = (0..rows.len()).collect();
    let mut retry = Retry::new(demo);
    loop {
        let entries = pending.iter().map(|&index| entry(input, &rows[index], ids[index])).collect();
        let response = demo.client.call(StoreClient::batch_write_record, BatchWriteRecordRequest { entries }).await;
        let error = match response {
            Ok(response) => {
                let errors = response.errors;
                let failed: Vec<usize> = errors.iter().map(|error| pending[error.entry as usize]).collect();
                step.add(pending.len() - failed.len());
                pending = failed;
                let error = errors.iter().find(|error| !kind_of_code(&error.code).is_temporary()).or(errors.first());
                match error {
                    None => return Ok(rows.len()),
                    Some(error) => Error::new(kind_of_code(&error.code), error.message.clone()),
                }
            }
            Err(error) => error,
        };
        retry.wait_after(demo, error).await?;
    }
}

fn entry(input: &Input, row: &Row, id: u128) -> PutRecordRequest {
    let record = row.present().map(|(index, text)| FeatureValue {
        name: input.features[index].0.to_owned(),
        value: Some(Value { kind: Some(value::Kind::Text(text.to_owned())) }),
    });
    PutRecordRequest {
        feature_group: input.group.to_owned(),
        record: record.collect(),
        write_id: id.to_be_bytes().to_vec().into(),
        ..PutRecordRequest::default()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    use granary_proto::RawMessage;
    use granary_proto::v1::feature_store_server::{FeatureStore, FeatureStoreServer};
    use granary_proto::v1::*;
    use tokio::net::TcpListener;
    use tonic::transport::server::TcpIncoming;
    use tonic::{Request, Response, Status};

    use super::super::input::{flights_of, rows, weather_of};
    use super::*;
    use crate::client::Client;
    use crate::progress::Progress;

    /// Loses its first response, refuses every second entry of the next request, and then accepts everything.
    #[derive(Debug, Clone, Default)]
    struct Unreliable {
        calls: Arc<Mutex<Vec<Vec<Vec<u8>>>>>,
    }

    #[tonic::async_trait]
    impl FeatureStore for Unreliable {
        async fn batch_write_record(
            &self,
            request: Request<RawMessage<BatchWriteRecordRequest>>,
        ) -> Result<Response<BatchWriteRecordResponse>, Status> {
            let request = request.into_inner().decode().expect("a message");
            let ids = request.entries.iter().map(|entry| entry.write_id.to_vec()).collect::<Vec<_>>();
            let mut calls = self.calls.lock().expect("not poisoned");
            calls.push(ids);
            let refused = |entry| BatchWriteError { entry, code: "overloaded".to_owned(), message: String::new() };
            match calls.len() {
                1 => Err(Status::unavailable("lost")),
                2 => Ok(BatchWriteRecordResponse { errors: vec![refused(1), refused(3)], ..Default::default() }.into()),
                _ => Ok(BatchWriteRecordResponse::default().into()),
            }
        }
    }

    #[tokio::test]
    async fn retries_of_unacknowledged_records_have_the_same_write_ids() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound");
        let stub = Unreliable::default();
        let server = tonic::transport::Server::builder().add_service(FeatureStoreServer::new(stub.clone()));
        let serving = tokio::spawn(server.serve_with_incoming(TcpIncoming::from(listener)));

        let row: &[Option<&str>] = &[Some("EWR"), Some("2013-01-01T00:00:00Z")];
        let demo = Demo {
            client: Client::new(
                &address.to_string(),
                &crate::client::Options::default().with_timeout(Duration::from_secs(10)),
            )
            .expect("an address"),
            runtime: granary_runtime::Runtime::system(),
            progress: Progress::new(),
            flights: flights_of(Vec::new()),
            weather: weather_of(rows(&[row; 4])),
        };
        let step = demo.progress.count("test", 4, "records");
        let count = put_batch(&demo, &demo.weather, &demo.weather.records, &step).await.expect("in the end");
        serving.abort();

        let calls = stub.calls.lock().expect("not poisoned").clone();
        assert_eq!((count, calls.len()), (4, 3));
        assert_eq!(calls[0], calls[1], "a retry after an unknown outcome has the same ids");
        assert_eq!(calls[2], [calls[0][1].clone(), calls[0][3].clone()], "only refused records are put again");
    }
}
