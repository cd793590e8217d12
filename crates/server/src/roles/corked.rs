//! A corked connection: what HTTP/2 writes in one turn of its task is sent with one system call, as with `TCP_CORK`.
//!
//! For example, one response from a node completes twenty gets of one client. h2 flushes the connection after each of the twenty
//! responses, which costs twenty packets and wakes the client as often. Here these flushes do nothing, and [`Corked::drive`] sends
//! the bytes when h2 has nothing more to write. No timer is involved.

use std::future::{Future, poll_fn};
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The most bytes that are held back. A longer write is not copied.
const BUFFER_BYTES_MAX: usize = 64 << 10;
/// The memory that the buffer keeps between turns. A router may have thousands of idle connections.
const IDLE_BUFFER_BYTES: usize = 8 << 10;

/// A connection whose small writes can be held back. Clones share the connection.
pub(super) struct Corked<T>(Arc<Mutex<Shared<T>>>);

struct Shared<T> {
    io: T,
    is_corked: bool,
    buffer: Vec<u8>,
}

impl<T> Clone for Corked<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T: AsyncWrite + Unpin> Corked<T> {
    pub(super) fn new(io: T) -> Self {
        Self(Arc::new(Mutex::new(Shared { io, is_corked: false, buffer: Vec::new() })))
    }

    /// Holds small writes back from now on. HTTP/1.1 gains nothing from that, because it has one response at a time.
    pub(super) fn cork(&self) {
        self.0.lock().is_corked = true;
    }

    /// Runs `protocol`, which uses this connection, and sends what it has written after each of its turns. Returns when the
    /// protocol has ended or the connection is broken. Can be cancelled and called again.
    pub(super) async fn drive(&self, protocol: impl Future) {
        let mut protocol = pin!(protocol);
        poll_fn(|cx| {
            // A protocol that ends gracefully has shut the connection down, which sends all bytes.
            let has_ended = protocol.as_mut().poll(cx).is_ready();
            let is_broken = matches!(self.0.lock().poll_send_all(cx), Poll::Ready(Err(_)));
            if has_ended || is_broken { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

impl<T: AsyncWrite + Unpin> Shared<T> {
    fn poll_write_buffer(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.buffer.is_empty() {
            match ready!(Pin::new(&mut self.io).poll_write(cx, &self.buffer))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => drop(self.buffer.drain(..written)),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_send_all(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_corked {
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_write_buffer(cx))?;
        self.buffer.shrink_to(IDLE_BUFFER_BYTES);
        Pin::new(&mut self.io).poll_flush(cx)
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Corked<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().io).poll_read(cx, buf)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Corked<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let (mut shared, len) = (self.0.lock(), bufs.iter().map(|buf| buf.len()).sum::<usize>());
        if shared.buffer.len() + len > BUFFER_BYTES_MAX {
            ready!(shared.poll_write_buffer(cx))?;
        }
        if !shared.is_corked || len > BUFFER_BYTES_MAX {
            return Pin::new(&mut shared.io).poll_write_vectored(cx, bufs);
        }
        bufs.iter().for_each(|buf| shared.buffer.extend_from_slice(buf));
        Poll::Ready(Ok(len))
    }

    fn is_write_vectored(&self) -> bool {
        self.0.lock().io.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut shared = self.0.lock();
        if shared.is_corked { Poll::Ready(Ok(())) } else { Pin::new(&mut shared.io).poll_flush(cx) }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut shared = self.0.lock();
        ready!(shared.poll_write_buffer(cx))?;
        Pin::new(&mut shared.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    /// Both ends of a connection that holds 1,000 bytes.
    fn connection() -> (Corked<DuplexStream>, DuplexStream) {
        let (server, client) = duplex(1_000);
        let server = Corked::new(server);
        server.cork();
        (server, client)
    }

    #[tokio::test]
    async fn writes_are_sent_when_the_protocol_waits() {
        let (server, mut client) = connection();
        let (mut writer, mut received) = (server.clone(), Vec::new());
        let protocol = async {
            for response in ["one", "two"] {
                writer.write_all(response.as_bytes()).await.expect("buffered");
                writer.flush().await.expect("nothing to do");
            }
            assert!(poll!(pin!(client.read_u8())).is_pending());
            client.read_buf(&mut received).await.expect("sent");
        };
        server.drive(protocol).await;
        assert_eq!(received, b"onetwo");
    }

    #[tokio::test]
    async fn a_slow_client_gets_all_bytes_in_order_from_a_bounded_buffer() {
        let (server, mut client) = connection();
        let lens = [10, 40_000, 40_000, 7, 200_000, BUFFER_BYTES_MAX, 1, 5_000];
        let writes: Vec<_> = (0_u8..).zip(lens).map(|(byte, len)| vec![byte; len]).collect();
        let (mut writer, mut received) = (server.clone(), Vec::new());
        let protocol = async {
            for bytes in &writes {
                writer.write_all(bytes).await.expect("the client reads");
                assert!(server.0.lock().buffer.len() <= BUFFER_BYTES_MAX);
            }
            writer.shutdown().await
        };
        tokio::join!(server.drive(protocol), client.read_to_end(&mut received)).1.expect("closed in order");
        assert!(received == writes.concat());
    }

    #[tokio::test]
    async fn a_failed_write_ends_a_protocol_that_waits() {
        let (mut server, _) = connection();
        server.write_all(b"response").await.expect("buffered");
        assert!(poll!(pin!(server.drive(std::future::pending::<()>()))).is_ready());
    }
}
