//! Coalesces messages that are ready at the same time into one. HTTP/2 writes each message with a system call of its
//! own, and wakes the reader for each.

use futures::{FutureExt, Stream, StreamExt, stream};
use prost::Message;
use tokio::task::yield_now;

/// The maximum size of a batch. A larger message is sent alone.
const BATCH_BYTES_MAX: usize = 64 << 10;

/// Batches the items of `messages`. After the first message of a batch the task yields once, so that the thread runs
/// the other tasks that are ready; the batch includes the messages that are ready then. There is no timer: on an idle
/// thread a message is sent at once.
pub fn coalesce<M: Message>(messages: impl Stream<Item = M> + Unpin + Send) -> impl Stream<Item = Vec<M>> + Send {
    stream::unfold((messages, None), |(mut messages, held)| async {
        let first: M = match held {
            Some(held) => held,
            None => {
                let first = messages.next().await?;
                yield_now().await;
                first
            }
        };
        let mut bytes = first.encoded_len();
        let mut batch = vec![first];
        while let Some(Some(next)) = messages.next().now_or_never() {
            bytes += next.encoded_len();
            if bytes > BATCH_BYTES_MAX {
                return Some((batch, (messages, Some(next))));
            }
            batch.push(next);
        }
        Some((batch, (messages, None)))
    })
}

#[cfg(test)]
mod tests {
    use granary_proto::internal::Reply;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::UnboundedReceiverStream;

    use super::*;

    fn send(sender: &mpsc::UnboundedSender<Reply>, id: u64, bytes: usize) {
        let reply = Reply { id, message: vec![0; bytes].into(), ..Reply::default() };
        sender.send(reply).expect("the receiver is there");
    }

    fn ids(batch: Option<Vec<Reply>>) -> Option<Vec<u64>> {
        batch.map(|replies| replies.iter().map(|reply| reply.id).collect())
    }

    #[tokio::test]
    async fn messages_that_are_ready_form_one_batch_without_a_delay() {
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut batches = std::pin::pin!(coalesce(UnboundedReceiverStream::new(receiver)));
        (1..=3).for_each(|id| send(&sender, id, 10));
        assert_eq!(ids(batches.next().await), Some(vec![1, 2, 3]));
        send(&sender, 4, 10);
        assert_eq!(ids(batches.next().await), Some(vec![4]));
        drop(sender);
        assert_eq!(ids(batches.next().await), None);
    }

    #[tokio::test]
    async fn a_batch_has_a_maximum_size_and_keeps_the_order() {
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut batches = std::pin::pin!(coalesce(UnboundedReceiverStream::new(receiver)));
        for (id, bytes) in [(1, 40 << 10), (2, 40 << 10), (3, 10), (4, 100 << 10), (5, 10)] {
            send(&sender, id, bytes);
        }
        drop(sender);
        for expected in [vec![1], vec![2, 3], vec![4], vec![5]] {
            assert_eq!(ids(batches.next().await), Some(expected));
        }
        assert_eq!(ids(batches.next().await), None);
    }
}
