//! Writes a share of the answers of feature services to their serving logs (`docs/internals/adr/0057-serving-logs.md`).
//!
//! A read only copies its answer into a queue. Background tasks encode the rows and write them, without the permits, quotas
//! and metrics of requests. What does not fit into the queue, or is not written in time, is dropped and counted.

mod rows;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures::future::join_all;
use granary_proto::convert::write_to_wire;
use granary_proto::internal;
use granary_shard_client::Deadline;
use granary_types::serving_log::LOG_DELAY_MAX;
use granary_types::{FeatureGroup, FeatureGroupId, ShardId, Slot, Targets};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{Context, Router, WriteClass};
pub(crate) use rows::{Answer, ReadPart};

/// The memory of all answers that are queued or being written.
const QUEUE_BYTES_MAX: usize = 32 << 20;
/// Answers are written after this time, or when they have so many bytes. Each write is a Raft entry in each shard.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);
const FLUSH_BYTES: usize = 4 << 20;
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Rows that are encoded before other tasks get a turn on the thread.
const ROWS_PER_YIELD: usize = 32;

/// A read that was chosen for its log.
#[derive(Debug)]
pub(crate) struct LoggedRead {
    log: Arc<FeatureGroup>,
    began_at_us: i64,
    consistency: &'static str,
}

/// The answers that wait for their logs.
#[derive(Default)]
pub(crate) struct LogQueue {
    /// Of the waiting answers, and of those that are being written.
    bytes: AtomicUsize,
    waiting: Mutex<Option<Flush>>,
}

/// Answers that are written together.
struct Flush {
    answers: Vec<Answer>,
    bytes: usize,
    first_at: Instant,
}

type Row = (Slot, internal::Write);

impl Router {
    /// Decides at random whether a read that begins now is logged.
    pub(crate) fn choose_for_log(
        &self,
        logging: &granary_proto::v1::Logging,
        consistency: &'static str,
    ) -> Option<LoggedRead> {
        let runtime = &self.context.runtime;
        if f64::from(runtime.random_id() as u32) >= logging.share * 2_f64.powi(32) {
            return None;
        }
        let log = Arc::clone(self.context.catalog.borrow().group_by_id(FeatureGroupId(logging.feature_group_id))?);
        Some(LoggedRead { log, began_at_us: runtime.now_micros(), consistency })
    }

    /// Queues an answer. Never waits.
    pub(crate) fn log_answer(&self, answer: Answer) {
        let (context, bytes) = (&self.context, answer.memory_bytes());
        let add = |queued: usize| Some(queued + bytes).filter(|sum| *sum <= QUEUE_BYTES_MAX);
        if context.log_queue.bytes.try_update(Relaxed, Relaxed, add).is_err() {
            return context.count_logged("queue_full", answer.row_count());
        }
        context.metrics.log_queue_bytes.add(bytes as i64);
        let mut waiting = context.log_queue.waiting.lock();
        let flush =
            waiting.get_or_insert_with(|| Flush { answers: Vec::new(), bytes: 0, first_at: context.runtime.instant() });
        flush.answers.push(answer);
        flush.bytes += bytes;
        let is_first = flush.answers.len() == 1;
        let full = waiting.take_if(|flush| flush.bytes >= FLUSH_BYTES);
        drop(waiting);
        if is_first || full.is_some() {
            // The task must not keep the caller, who holds the memory of a response.
            let router = Self { caller: granary_auth::Caller::trusted(), ..self.clone() };
            context.runtime.background().spawn_until_shutdown("serving log", router.flush(full));
        }
    }

    /// Writes the answers that are `full`, or else those that wait after [`FLUSH_INTERVAL`].
    async fn flush(self, mut full: Option<Flush>) {
        let context = &self.context;
        if full.is_none() {
            context.runtime.sleep(FLUSH_INTERVAL).await;
            full = context.log_queue.waiting.lock().take();
        }
        let Some(Flush { answers, bytes, first_at }) = full else { return };
        let (mut rows, deadline) = (self.encode(answers).await, Deadline(first_at + LOG_DELAY_MAX));
        while !rows.is_empty() && context.runtime.instant() < deadline.0 {
            rows = self.write_rows(rows, deadline).await;
            if !rows.is_empty() {
                context.runtime.sleep(RETRY_PAUSE).await;
            }
        }
        context.count_logged("not_written", rows.len());
        context.log_queue.bytes.fetch_sub(bytes, Relaxed);
        context.metrics.log_queue_bytes.sub(bytes as i64);
    }

    async fn encode(&self, answers: Vec<Answer>) -> Vec<Row> {
        let (mut rows, targets) = (Vec::new(), Targets { online: false, offline: true });
        for answer in answers {
            let encoder = answer.into_encoder(self.context.runtime.random_id() as u64);
            for index in encoder.rows_of_answer() {
                if let Ok(record) = encoder.row(index) {
                    let mut write = self.complete_unchecked(encoder.log(), record, targets, None);
                    write.principal = encoder.principal();
                    rows.push((write.slot, write_to_wire(&write)));
                } else {
                    self.context.count_logged("invalid", 1);
                }
                if rows.len().is_multiple_of(ROWS_PER_YIELD) {
                    tokio::task::yield_now().await;
                }
            }
        }
        rows
    }

    /// Returns the rows that were not acknowledged.
    async fn write_rows(&self, rows: Vec<Row>, deadline: Deadline) -> Vec<Row> {
        let mut by_shard = BTreeMap::<_, Vec<Row>>::new();
        for (slot, mut message) in rows {
            by_shard.entry(self.route(slot, &mut message)).or_default().push((slot, message));
        }
        let writes = by_shard.into_iter().map(|(shard, rows)| self.write_to_shard(shard, rows, deadline));
        join_all(writes.collect::<Vec<_>>()).await.into_iter().flatten().collect()
    }

    /// Sends one request after the other, until a row fails.
    async fn write_to_shard(&self, shard: Option<ShardId>, mut rows: Vec<Row>, deadline: Deadline) -> Vec<Row> {
        let (settings, mut failed) = (&self.context.settings, Vec::new());
        let longest = rows.iter().map(|(_, message)| message.row.len()).max().unwrap_or(0).max(1);
        let most = settings.batch_writes_max.min(settings.queued_writes_max).min(settings.batch_bytes_max / longest);
        while failed.is_empty() && !rows.is_empty() {
            let sent = rows.split_off(rows.len().saturating_sub(most.max(1)));
            let messages = sent.iter().map(|(_, message)| message.clone()).collect();
            let results = self.send_to_shard(shard, WriteClass::ServingLog, messages, deadline).await;
            self.context.count_logged("written", results.iter().filter(|result| result.is_ok()).count());
            failed.extend(sent.into_iter().zip(results).filter(|(_, result)| result.is_err()).map(|(row, _)| row));
        }
        rows.extend(failed);
        rows
    }
}

impl Context {
    fn count_logged(&self, outcome: &str, rows: usize) {
        self.metrics.logged_rows.with_label_values(&[outcome]).inc_by(rows as u64);
    }
}
