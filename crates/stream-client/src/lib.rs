//! A client of a router's public stream, `granary.v1.FeatureStore/Calls`, which all its calls share.
//!
//! The first call opens the stream, and after its end the next call opens a new one. Calls that a router has not begun are sent
//! again. No other call is repeated.

mod pending;
mod stream;

use std::sync::Arc;
use std::time::Duration;

use granary_proto::v1::call::Method;
use granary_proto::{CALL_LEN_MAX, v1};
use granary_runtime::{Runtime, TaskKind};
use granary_transport::GrpcChannel;
use granary_types::{Error, ErrorKind};
use prost::Message;
use tokio_util::task::AbortOnDropHandle;

use crate::pending::PendingCalls;

/// Reads and writes records through a router. Cheap to clone; clones share the stream.
///
/// A call fails with the router's error; with `Unavailable` if no router has taken it; and with `Unknown` if its timeout has
/// passed or its stream has broken after it was sent.
#[derive(Debug, Clone)]
pub struct StreamClient {
    pending: Arc<PendingCalls>,
    runtime: Runtime,
    timeout: Duration,
    _streams: Arc<AbortOnDropHandle<()>>,
}

impl StreamClient {
    /// A client whose calls each take at most `timeout`.
    pub fn new(runtime: &Runtime, channel: GrpcChannel, timeout: Duration) -> Self {
        let pending = Arc::<PendingCalls>::default();
        let streams = stream::run_all(runtime.clone(), channel, Arc::clone(&pending));
        let streams = AbortOnDropHandle::new(runtime.spawn(TaskKind::Request, "stream of calls", streams));
        Self { pending, runtime: runtime.clone(), timeout, _streams: Arc::new(streams) }
    }

    /// Calls `GetRecord`.
    ///
    /// # Errors
    /// See [`StreamClient`].
    pub async fn get_record(&self, request: &v1::GetRecordRequest) -> Result<v1::GetRecordResponse, Error> {
        self.call(Method::GetRecord, request).await
    }

    /// Calls `BatchGetRecord`.
    ///
    /// # Errors
    /// See [`StreamClient`].
    pub async fn batch_get_record(
        &self,
        request: &v1::BatchGetRecordRequest,
    ) -> Result<v1::BatchGetRecordResponse, Error> {
        self.call(Method::BatchGetRecord, request).await
    }

    /// Calls `GetFeatures`.
    ///
    /// # Errors
    /// See [`StreamClient`].
    pub async fn get_features(&self, request: &v1::GetFeaturesRequest) -> Result<v1::GetFeaturesResponse, Error> {
        self.call(Method::GetFeatures, request).await
    }

    /// Calls `PutRecord`.
    ///
    /// # Errors
    /// See [`StreamClient`].
    pub async fn put_record(&self, request: &v1::PutRecordRequest) -> Result<v1::WriteResponse, Error> {
        self.call(Method::PutRecord, request).await
    }

    /// Calls `UpdateRecord`.
    ///
    /// # Errors
    /// See [`StreamClient`].
    pub async fn update_record(&self, request: &v1::UpdateRecordRequest) -> Result<v1::WriteResponse, Error> {
        self.call(Method::UpdateRecord, request).await
    }

    /// Calls `DeleteRecord`.
    ///
    /// # Errors
    /// See [`StreamClient`].
    pub async fn delete_record(&self, request: &v1::DeleteRecordRequest) -> Result<v1::WriteResponse, Error> {
        self.call(Method::DeleteRecord, request).await
    }

    /// Calls `BatchWriteRecord`.
    ///
    /// # Errors
    /// See [`StreamClient`].
    pub async fn batch_write_record(
        &self,
        request: &v1::BatchWriteRecordRequest,
    ) -> Result<v1::BatchWriteRecordResponse, Error> {
        self.call(Method::BatchWriteRecord, request).await
    }

    /// Calls `PutRecords`.
    ///
    /// # Errors
    /// See [`StreamClient`].
    pub async fn put_records(&self, request: &v1::PutRecordsRequest) -> Result<v1::BatchWriteRecordResponse, Error> {
        self.call(Method::PutRecords, request).await
    }

    async fn call<R: Message + Default>(&self, method: Method, request: &impl Message) -> Result<R, Error> {
        let request = request.encode_to_vec();
        if request.len() > CALL_LEN_MAX {
            return Err(Error::invalid(format!("the request is too large: bytes_max={CALL_LEN_MAX}")));
        }
        let response = self.pending.call(method, request.into(), self.runtime.instant() + self.timeout).await?;
        R::decode(response).map_err(|error| Error::new(ErrorKind::Internal, format!("decode a response: {error}")))
    }
}
