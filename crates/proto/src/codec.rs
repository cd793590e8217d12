//! The tonic codec of all services: encodes and decodes messages on both sides of a call.
//!
//! It differs from tonic's own codec in that a response may be encoded already ([`EncodedMessage`]) and a request may
//! stay undecoded ([`RawMessage`]).

use std::marker::PhantomData;

use bytes::{Buf, BufMut};
use prost::Message;
use tonic::Status;
use tonic::codec::{DecodeBuf, Decoder, EncodeBuf, Encoder};

use crate::{EncodedMessage, RawMessage};

/// Encodes messages of type `T` and decodes those of type `U`.
#[derive(Debug)]
pub(crate) struct Codec<T, U>(PhantomData<fn() -> (T, U)>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: Encode, U: Decode> tonic::codec::Codec for Codec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = MessageCodec<T>;
    type Decoder = MessageCodec<U>;

    fn encoder(&mut self) -> MessageCodec<T> {
        MessageCodec(PhantomData)
    }

    fn decoder(&mut self) -> MessageCodec<U> {
        MessageCodec(PhantomData)
    }
}

/// The codec for a call that is made without generated code.
pub fn codec<T: Message + 'static, U: Message + Default + 'static>()
-> impl tonic::codec::Codec<Encode = T, Decode = U> + Send + 'static {
    Codec::default()
}

/// A decoder for the messages of a stream that is served without generated code.
pub fn decoder<M: Message + Default + 'static>() -> impl Decoder<Item = M, Error = Status> + Send + 'static {
    MessageCodec::<M>(PhantomData)
}

/// A message that can be sent.
pub(crate) trait Encode: Send + 'static {
    fn encode_to(self, out: &mut EncodeBuf<'_>);
}

impl<M: Message + 'static> Encode for M {
    fn encode_to(self, out: &mut EncodeBuf<'_>) {
        // Otherwise the buffer would be copied each time it grows.
        out.reserve(self.encoded_len());
        self.encode_raw(out);
    }
}

impl<M: 'static> Encode for EncodedMessage<M> {
    fn encode_to(self, out: &mut EncodeBuf<'_>) {
        let bytes = self.into_bytes();
        out.reserve(bytes.len());
        out.put(bytes);
    }
}

/// A message that can be received.
pub(crate) trait Decode: Sized + Send + 'static {
    /// Consumes all of `bytes`, which are one message.
    fn decode_from(bytes: &mut DecodeBuf<'_>) -> Result<Self, Status>;
}

impl<M: Message + Default + 'static> Decode for M {
    fn decode_from(bytes: &mut DecodeBuf<'_>) -> Result<Self, Status> {
        // This makes them contiguous, which prost decodes faster than the connection's buffer.
        let message = bytes.copy_to_bytes(bytes.remaining());
        Self::decode(message).map_err(|error| Status::internal(error.to_string()))
    }
}

impl<M: 'static> Decode for RawMessage<M> {
    fn decode_from(bytes: &mut DecodeBuf<'_>) -> Result<Self, Status> {
        Ok(Self::of(bytes.copy_to_bytes(bytes.remaining())))
    }
}

/// The encoder or decoder of one message type.
#[derive(Debug)]
pub(crate) struct MessageCodec<T>(PhantomData<fn() -> T>);

impl<T: Encode> Encoder for MessageCodec<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.encode_to(out);
        Ok(())
    }
}

impl<T: Decode> Decoder for MessageCodec<T> {
    type Item = T;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<T>, Status> {
        T::decode_from(bytes).map(Some)
    }
}
