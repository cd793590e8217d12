//! gRPC clients for the client commands and the demo.

use std::time::Duration;

use anyhow::Context;
use arrow::array::RecordBatch;
use arrow::ipc::reader::StreamReader;
use granary_proto::{MESSAGE_LEN_MAX, v1};
use granary_runtime::Runtime;
pub(crate) use granary_server::channels::{Options, channel, router_channel};
use granary_transport::GrpcChannel;
use granary_types::Error;
use tonic::{Response, Status, Streaming};

use crate::errors;

/// A throttled call is repeated for half of its timeout, and at most for this time.
const THROTTLED_WAIT_MAX: Duration = Duration::from_secs(30);

/// For feature groups and the online store.
pub(crate) type StoreClient = v1::feature_store_client::FeatureStoreClient<GrpcChannel>;
/// For policies.
pub(crate) type AccessClient = v1::access_client::AccessClient<GrpcChannel>;
/// For quotas and usage.
pub(crate) type QuotasClient = v1::quotas_client::QuotasClient<GrpcChannel>;
/// For the sources that read from Kafka.
pub(crate) type SourcesClient = v1::sources_client::SourcesClient<GrpcChannel>;
/// For the offline store.
pub(crate) type QueryClient = v1::query_client::QueryClient<GrpcChannel>;
/// For changes of its tables.
pub(crate) type JobsClient = v1::jobs_client::JobsClient<GrpcChannel>;

/// The response of a method that streams rows.
pub(crate) type RowStream = Result<Response<Streaming<v1::ArrowBatch>>, Status>;

/// Clients of a router or a query service.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    endpoint: String,
    throttled_wait_max: Duration,
    pub(crate) store: StoreClient,
    access: AccessClient,
    quotas: QuotasClient,
    sources: SourcesClient,
    pub(crate) query: QueryClient,
    pub(crate) jobs: JobsClient,
}

/// Lets [`Client::call`] find the service of a method.
macro_rules! services {
    ($($field:ident: $service:ty),*) => {$(
        impl AsRef<$service> for Client {
            fn as_ref(&self) -> &$service {
                &self.$field
            }
        }
    )*};
}
services!(store: StoreClient, access: AccessClient, quotas: QuotasClient, sources: SourcesClient);
services!(query: QueryClient, jobs: JobsClient);

impl Client {
    /// Creates a client that connects at its first call.
    ///
    /// # Errors
    /// `Invalid` for an endpoint that is not a URL.
    pub(crate) fn new(endpoint: &str, options: &Options) -> anyhow::Result<Self> {
        let throttled_wait_max = THROTTLED_WAIT_MAX.min(options.timeout / 2);
        let (channel, router) = (channel(endpoint, options)?, router_channel(endpoint, options)?);
        let store = StoreClient::new(router.clone())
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

    /// Calls a method, such as `StoreClient::get_record`, and repeats the call while it is throttled.
    ///
    /// # Errors
    /// The error of the last attempt.
    pub(crate) async fn call<C: Clone, R: Clone, T>(
        &self,
        method: impl AsyncFn(&mut C, R) -> Result<Response<T>, Status>,
        request: R,
    ) -> Result<T, Error>
    where
        Self: AsRef<C>,
    {
        let attempt = async || {
            let response = method(&mut self.as_ref().clone(), request.clone()).await;
            response.map(Response::into_inner).map_err(|status| self.error(&status))
        };
        // Or else work that this call is a part of would wait a second time.
        self.repeat(attempt, Error::retry_after).await.map_err(|error| Error { retry_after_ms: 0, ..error })
    }

    /// Repeats throttled work that is more than a call: an upload, or the reading of a response.
    ///
    /// # Errors
    /// The error of the last attempt.
    pub(crate) async fn repeat_throttled<T>(&self, work: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
        self.repeat(work, |error| error.downcast_ref::<Error>()?.retry_after()).await
    }

    /// A throttled attempt has had no effect, and its error says how long to wait.
    async fn repeat<T, E>(
        &self,
        mut attempt: impl AsyncFnMut() -> Result<T, E>,
        retry_after: impl Fn(&E) -> Option<Duration>,
    ) -> Result<T, E> {
        let (runtime, mut deadline) = (Runtime::system(), None);
        loop {
            let result = attempt().await;
            let wait = result.as_ref().err().and_then(&retry_after);
            let now = runtime.instant();
            let end = *deadline.get_or_insert(now + self.throttled_wait_max);
            let Some(wait) = wait.filter(|wait| now + *wait < end) else { return result };
            runtime.sleep(wait).await;
        }
    }

    /// Calls a method that streams rows, and collects them.
    ///
    /// # Errors
    /// The error of the call, or invalid Arrow data.
    pub(crate) async fn rows<R: Clone>(
        &self,
        method: impl AsyncFn(&mut QueryClient, R) -> RowStream,
        request: R,
    ) -> anyhow::Result<Vec<RecordBatch>> {
        self.repeat_throttled(async || self.batches(method(&mut self.query.clone(), request.clone()).await).await).await
    }

    /// Collects the batches of a streamed response.
    ///
    /// # Errors
    /// The error of the call, or invalid Arrow data.
    pub(crate) async fn batches(&self, response: RowStream) -> anyhow::Result<Vec<RecordBatch>> {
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
        self.rows(QueryClient::sql, v1::SqlRequest { sql: sql.to_owned(), no_wait: true }).await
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
