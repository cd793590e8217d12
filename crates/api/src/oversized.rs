//! Explains why a request is refused whose URI or headers are too long for the HTTP library.
//!
//! hyper refuses such a request itself: with 414 for a URI beyond 64 KiB and with 431 for a head beyond 400 KiB, both
//! without a body. No service sees the request, so the response is replaced on the connection. AWS's SDKs send such
//! URIs: GetRecord has its feature names in the query, up to 2,500 of them.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::sagemaker::{AwsError, ErrorModel};

/// The longest URI that is read, in bytes.
const URI_LEN_MAX: usize = u16::MAX as usize - 1;
/// The start of hyper's own responses. They have no body.
const REFUSALS: [&[u8]; 2] = [b"HTTP/1.1 414 ", b"HTTP/1.1 431 "];

/// A connection to a client, which replaces hyper's responses to oversized requests.
#[derive(Debug)]
pub struct ExplainOversized<T> {
    io: T,
    /// Bytes read since the last write. Only after many bytes can a response be hyper's response to an oversized
    /// request, and not user data that looks like one.
    read: usize,
    /// The rest of the response that replaces hyper's.
    replacement: Vec<u8>,
}

impl<T: AsyncWrite + Unpin> ExplainOversized<T> {
    /// Wraps a connection.
    pub fn new(io: T) -> Self {
        Self { io, read: 0, replacement: Vec::new() }
    }

    /// Checks a write, and queues the explanation instead if it is hyper's response to an oversized request.
    fn replaces(&mut self, written: &[u8]) -> bool {
        let read = std::mem::take(&mut self.read);
        let is_refusal = read > URI_LEN_MAX
            && REFUSALS.iter().any(|refusal| written.starts_with(refusal))
            && written.ends_with(b"\r\n\r\n");
        if is_refusal {
            self.replacement = explanation_response();
        }
        is_refusal
    }

    fn poll_replacement(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.replacement.is_empty() {
            let written = ready!(Pin::new(&mut self.io).poll_write(cx, &self.replacement))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.replacement.drain(..written);
        }
        Poll::Ready(Ok(()))
    }
}

/// The whole response to an oversized request. The connection is closed after it.
fn explanation_response() -> Vec<u8> {
    let message = format!(
        "the request's URI has more than {URI_LEN_MAX} bytes, or its headers have too many: name fewer features, or none to get all, \
         or use BatchGetRecord, which names them in the body"
    );
    let error = AwsError::invalid(ErrorModel::Runtime, message);
    let (code, body) = (error.code, error.body());
    let length = body.len();
    format!(
        "HTTP/1.1 400 Bad Request\r\nx-amzn-errortype: {code}\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\
         connection: close\r\n\r\n{body}"
    )
    .into_bytes()
}

impl<T: AsyncRead + Unpin> AsyncRead for ExplainOversized<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let result = ready!(Pin::new(&mut self.io).poll_read(cx, buf));
        self.read = self.read.saturating_add(buf.filled().len() - before);
        Poll::Ready(result)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for ExplainOversized<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_replacement(cx))?;
        if self.replaces(buf) {
            return Poll::Ready(Ok(buf.len()));
        }
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_replacement(cx))?;
        if let [only] = bufs
            && self.replaces(only)
        {
            return Poll::Ready(Ok(only.len()));
        }
        self.read = 0;
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_replacement(cx))?;
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_replacement(cx))?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
