//! Frequent calls, which skip tonic's client and server where they share a [multiplexed stream](crate::multiplexed_client). A
//! request of HTTP with its headers, its buffers and its task costs several times as much as a small call needs.

use std::marker::PhantomData;

use bytes::{BufMut, Bytes};
use granary_proto::MESSAGE_LEN_MAX;
use http::uri::PathAndQuery;
use prost::Message;
use tonic::Status;

use crate::multiplexed_client::{REQUEST_BYTES_MAX, status_of_reply};
use crate::{CallError, Channel, Kind, PREFIX_BYTES};

/// A unary method of a gRPC service, with the types of its request and its response.
#[derive(Debug)]
pub struct Method<Request, Response> {
    pub(crate) path: &'static str,
    types: PhantomData<fn(Request) -> Response>,
}

impl<Request, Response> Method<Request, Response> {
    /// The method with this path, for example `/granary.internal.v1.Shard/Write`.
    pub const fn new(path: &'static str) -> Self {
        Self { path, types: PhantomData }
    }
}

impl Channel {
    /// Calls a method as a generated client over [`Self::multiplexed`] would, with messages of up to [`MESSAGE_LEN_MAX`] bytes.
    ///
    /// # Errors
    /// The server's status, or a status whose source is the failure of the connection.
    pub async fn call_method<Request, Response>(
        &self,
        method: &Method<Request, Response>,
        request: &Request,
    ) -> Result<Response, Status>
    where
        Request: Message + Clone + 'static,
        Response: Message + Default + 'static,
    {
        if let Kind::Tcp { multiplexed, .. } | Kind::Multiplexed(multiplexed) = &self.kind
            && let Some(message) = encode(request, REQUEST_BYTES_MAX)
            && let Some(reply) = multiplexed.send(self.cluster.as_ref(), method.path.into(), message)
        {
            let reply = reply.await.map_err(|end| Status::from_error(CallError::from(end)))?;
            return status_of_reply(&reply).map_or_else(|| decode(reply.message), Err);
        }
        // Boxed, because the future is large and rarely needed.
        Box::pin(self.call_separately(method.path, request.clone())).await
    }

    async fn call_separately<Request, Response>(&self, path: &'static str, request: Request) -> Result<Response, Status>
    where
        Request: Message + 'static,
        Response: Message + Default + 'static,
    {
        let client = tonic::client::Grpc::new(self.clone());
        let mut client = client.max_decoding_message_size(MESSAGE_LEN_MAX).max_encoding_message_size(MESSAGE_LEN_MAX);
        client.ready().await.map_err(Status::from_error)?;
        let response =
            client.unary(tonic::Request::new(request), PathAndQuery::from_static(path), granary_proto::codec());
        Ok(response.await?.into_inner())
    }
}

/// A message with gRPC's prefix; `None` if it has more than `len_max` bytes.
pub(crate) fn encode(message: &impl Message, len_max: usize) -> Option<Bytes> {
    let len = Some(message.encoded_len()).filter(|len| *len <= len_max)?;
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + len);
    bytes.put_u8(0);
    bytes.put_u32(len.try_into().ok()?);
    message.encode_raw(&mut bytes);
    Some(bytes.into())
}

/// Decodes a message with gRPC's prefix.
pub(crate) fn decode<M: Message + Default>(mut bytes: Bytes) -> Result<M, Status> {
    let message = bytes.split_off(PREFIX_BYTES.min(bytes.len()));
    match bytes.split_first() {
        Some((0, len)) if len == (message.len() as u32).to_be_bytes() => {
            M::decode(message).map_err(|error| Status::internal(error.to_string()))
        }
        _ => Err(Status::internal("a multiplexed message has an invalid prefix")),
    }
}
