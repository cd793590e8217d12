//! gRPC clients for the client commands and the demo.

use std::time::Duration;

use anyhow::Context;
use arrow::array::RecordBatch;
use arrow::ipc::reader::StreamReader;
use granary_proto::v1::access_client::AccessClient;
use granary_proto::v1::feature_store_client::FeatureStoreClient;
use granary_proto::v1::jobs_client::JobsClient;
use granary_proto::v1::query_client::QueryClient;
use granary_proto::v1::quotas_client::QuotasClient;
use granary_proto::v1::sources_client::SourcesClient;
use granary_proto::{MESSAGE_LEN_MAX, v1};
use granary_runtime::Runtime;
pub(crate) use granary_server::channels::{Options, channel, router_channel};
use granary_transport::RetryingChannel;
use granary_types::Error;
use tonic::Status;

use crate::errors;

/// A throttled call is repeated for half of its timeout, and at most for this time.
const THROTTLED_WAIT_MAX: Duration = Duration::from_secs(30);

/// Clients of a router or a query service.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    endpoint: String,
    throttled_wait_max: Duration,
    /// For feature groups and the online store.
    pub(crate) store: FeatureStoreClient<RetryingChannel>,
    /// For policies.
    pub(crate) access: AccessClient<RetryingChannel>,
    /// For quotas and usage.
    pub(crate) quotas: QuotasClient<RetryingChannel>,
    /// For the sources that read from Kafka.
    pub(crate) sources: SourcesClient<RetryingChannel>,
    /// For the offline store.
    pub(crate) query: QueryClient<RetryingChannel>,
    /// For changes of its tables.
    pub(crate) jobs: JobsClient<RetryingChannel>,
}

impl Client {
    /// Creates a client that connects at its first call.
    ///
    /// # Errors
    /// `Invalid` for an endpoint that is not a URL.
    pub(crate) fn new(endpoint: &str, options: &Options) -> anyhow::Result<Self> {
        let throttled_wait_max = THROTTLED_WAIT_MAX.min(options.timeout / 2);
        let channel = RetryingChannel::new(channel(endpoint, options)?, throttled_wait_max);
        let router = RetryingChannel::new(router_channel(endpoint, options)?, throttled_wait_max);
        let store = FeatureStoreClient::new(router.clone())
            .max_decoding_message_size(MESSAGE_LEN_MAX)
            .max_encoding_message_size(MESSAGE_LEN_MAX);
        let quotas = QuotasClient::new(router.clone()).max_decoding_message_size(MESSAGE_LEN_MAX);
        let sources = SourcesClient::new(router.clone()).max_decoding_message_size(MESSAGE_LEN_MAX);
        let access = AccessClient::new(router).max_decoding_message_size(MESSAGE_LEN_MAX);
        let jobs = JobsClient::new(channel.clone()).max_decoding_message_size(MESSAGE_LEN_MAX);
        let query = QueryClient::new(channel).max_decoding_message_size(MESSAGE_LEN_MAX);
        Ok(Self { endpoint: endpoint.to_owned(), throttled_wait_max, store, access, quotas, sources, query, jobs })
    }

    /// Sends queries and jobs through another client.
    pub(crate) fn with_query_service(self, Self { endpoint, query, jobs, .. }: Self) -> Self {
        Self { endpoint: format!("{} or {endpoint}", self.endpoint), query, jobs, ..self }
    }

    /// Converts a status to an error.
    pub(crate) fn error(&self, status: &Status) -> Error {
        errors::of_status(&self.endpoint, status)
    }

    /// As [`Self::error`], for a response that has begun.
    pub(crate) fn stream_error(&self, status: &Status) -> Error {
        errors::of_stream_status(&self.endpoint, status)
    }

    /// Repeats a throttled call that the channel cannot repeat: an upload, or a call whose response has begun.
    ///
    /// # Errors
    /// The error of the last attempt.
    pub(crate) async fn repeat_throttled<T>(
        &self,
        mut call: impl AsyncFnMut() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let (runtime, mut deadline) = (Runtime::system(), None);
        loop {
            let result = call().await;
            let wait = result.as_ref().err().and_then(|error| error.downcast_ref::<Error>()?.retry_after());
            let now = runtime.instant();
            let end = *deadline.get_or_insert(now + self.throttled_wait_max);
            let Some(wait) = wait.filter(|wait| now + *wait < end) else { return result };
            runtime.sleep(wait).await;
        }
    }

    /// Collects the batches of a streamed response.
    ///
    /// # Errors
    /// The error of the call, or invalid Arrow data.
    pub(crate) async fn batches(
        &self,
        response: Result<tonic::Response<tonic::Streaming<v1::ArrowBatch>>, Status>,
    ) -> anyhow::Result<Vec<RecordBatch>> {
        let mut stream = response.map_err(|status| self.error(&status))?.into_inner();
        let mut batches = Vec::new();
        while let Some(message) = stream.message().await.map_err(|status| self.stream_error(&status))? {
            batches.extend(arrow_batches(&message.ipc)?);
        }
        Ok(batches)
    }

    /// Runs a SELECT.
    ///
    /// # Errors
    /// The error of the call.
    pub(crate) async fn sql(&self, sql: &str) -> anyhow::Result<Vec<RecordBatch>> {
        let response = self.query.clone().sql(v1::SqlRequest { sql: sql.to_owned(), no_wait: true }).await;
        self.batches(response).await
    }
}

/// Reads the batches of an Arrow IPC stream. If there are none, returns an empty batch with the columns.
///
/// # Errors
/// Invalid Arrow data.
pub(crate) fn arrow_batches(ipc: &[u8]) -> anyhow::Result<Vec<RecordBatch>> {
    let reader = StreamReader::try_new(ipc, None).context("read Arrow data from the response")?;
    let schema = reader.schema();
    let mut batches = reader.collect::<Result<Vec<_>, _>>().context("read Arrow data from the response")?;
    if batches.is_empty() {
        batches.push(RecordBatch::new_empty(schema));
    }
    Ok(batches)
}
