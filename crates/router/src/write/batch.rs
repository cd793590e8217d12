//! Batches of puts. Each put is validated and succeeds or fails on its own, but those for one shard are sent together.
//!
//! Only the first attempt is common. Each put that it leaves without an outcome is retried alone, with its own pauses.

use std::time::Duration;

use futures::future::join_all;
use granary_auth::Action;
use granary_proto::convert::write_to_wire;
use granary_proto::internal;
use granary_quotas::Rate;
use granary_runtime::trace;
use granary_shard_client::Deadline;
use granary_types::{Error, Slot, Write};
use tokio::sync::OwnedSemaphorePermit;

use crate::access::refuse_if_all_forbidden;
use crate::load_shedding::Load;
use crate::metering::{BatchGroups, refuse_if_all_throttled};
use crate::write::BULK_RETRY_PAUSE;
use crate::write::by_shard::{ByShard, ShardBatch};
use crate::write::outcome::AttemptError;
use crate::{PutCommand, Router, WriteAck, WriteClass};

/// Puts of a batch that are validated before other tasks get a turn on the thread: about 0.1 ms of work.
const PUTS_PER_YIELD: usize = 8;
/// A batch with this many puts, or bytes of rows, yields to other writes as a stream does. Clients split data frames into
/// such batches.
const BULK_PUTS_MIN: usize = 250;
const BULK_BYTES_MIN: usize = 1 << 20;
/// A batch that was held back is sent again only with this much time left, so that its outcome does not become unknown.
const BULK_ATTEMPT_TIME: Duration = Duration::from_secs(2);

impl Router {
    /// Puts records independently of each other: some may fail while others are acknowledged. Results are in order of
    /// the commands. Several puts of one record are applied in any order. The longest timeout of the puts holds for
    /// all.
    ///
    /// # Errors
    /// `Invalid` for no entries or too many.
    pub async fn batch_write<T: AsRef<str>>(
        &self,
        commands: Vec<PutCommand<T>>,
    ) -> Result<Vec<Result<WriteAck, Error>>, Error> {
        self.check_batch(commands.len())?;
        let results = self.put_batch(Action::BatchWriteRecord, commands).await;
        refuse_if_all_forbidden(results.len(), results.iter().filter_map(|result| result.as_ref().err()))?;
        refuse_if_all_throttled(results)
    }

    /// Checks the number of entries in a batch of writes.
    ///
    /// # Errors
    /// `Invalid` for no entries or too many.
    pub fn check_batch(&self, entries: usize) -> Result<(), Error> {
        let most = self.context.settings.batch_entries_max;
        if !(1..=most).contains(&entries) {
            return Err(Error::invalid(format!("a batch has 1 to {most} entries, got {entries}")));
        }
        Ok(())
    }

    /// As [`Self::batch_write`], for any number of puts, all of which are in flight at the same time.
    pub async fn put_each<T>(&self, commands: Vec<PutCommand<T>>) -> Vec<Result<WriteAck, Error>>
    where
        T: AsRef<str>,
    {
        self.put_batch(Action::PutRecord, commands).await
    }

    async fn put_batch<T: AsRef<str>>(
        &self,
        action: Action,
        commands: Vec<PutCommand<T>>,
    ) -> Vec<Result<WriteAck, Error>> {
        let Some(deadline) = commands.iter().map(|command| self.context.deadline(command.timeout)).max() else {
            return Vec::new();
        };
        let learned = self.learn_names(&commands).await;
        let validate = |command| match &learned {
            Err(error) if !self.knows_names(&command) => Err(error.clone()),
            _ => self.validate_put(action, command),
        };
        self.execute_batch(commands.into_iter(), validate, deadline).await
    }

    /// As [`Self::batch_write`], on the threads for background work, so that reads do not wait while puts are
    /// validated.
    ///
    /// # Errors
    /// As `batch_write`.
    pub async fn batch_write_background(
        &self,
        commands: Vec<PutCommand>,
    ) -> Result<Vec<Result<WriteAck, Error>>, Error> {
        let router = self.clone();
        self.context.runtime.background().run(async move { router.batch_write(commands).await }).await
    }

    /// Admits, validates and executes puts, and returns their results. While a batch waits for one shard, it holds
    /// neither the permits nor the rows of the puts to other shards.
    pub(crate) async fn execute_batch<P>(
        &self,
        puts: impl ExactSizeIterator<Item = P>,
        validate: impl Fn(P) -> Result<Write, Error>,
        deadline: Deadline,
    ) -> Vec<Result<WriteAck, Error>> {
        let began = self.context.runtime.instant();
        let timer = self.time_request("put_record", Some(deadline.0.saturating_duration_since(began)));
        let (mut by_shard, mut results) = (ByShard::new(&self.context.settings, puts.len()), vec![None; puts.len()]);
        let (has_many, mut row_bytes) = (puts.len() >= BULK_PUTS_MIN, 0);
        let _load = match self.admit_caller(Rate::Writes, Load { records: puts.len(), is_bulk: has_many }, began) {
            Ok(load) => load,
            Err(error) => {
                let throttled = Err(error);
                timer.observe(&throttled);
                return vec![throttled; puts.len()];
            }
        };
        let mut groups = BatchGroups::default();
        for (index, put) in puts.enumerate() {
            let validated = self.context.admit_batched(has_many).and_then(|permit| Ok((permit, validate(put)?)));
            match validated.and_then(|put| self.meter_batched(&mut groups, &put.1, began).map(|()| put)) {
                Ok((permit, write)) => {
                    row_bytes += write.row.len();
                    let mut message = write_to_wire(&write);
                    let shard = self.route(write.slot, &mut message);
                    let put = BatchedPut { index, slot: write.slot, message, permit };
                    by_shard.add(shard, write.row.len(), put);
                }
                Err(error) => results[index] = Some(Err(error)),
            }
            if (index + 1).is_multiple_of(PUTS_PER_YIELD) {
                // Reads of single records must not wait until a whole batch is validated.
                tokio::task::yield_now().await;
            }
        }
        drop(validate);
        let class = if has_many || row_bytes >= BULK_BYTES_MIN { WriteClass::Bulk } else { WriteClass::Plain };
        let sent = join_all(by_shard.into_batches().map(|batch| self.send_batch(batch, class, deadline))).await;
        for (index, result) in sent.into_iter().flatten() {
            results[index] = Some(result);
        }
        let elapsed = began.elapsed();
        let results = results.into_iter().map(|result| result.expect("each put was refused or sent"));
        results.inspect(|result| timer.observe_after(elapsed, result.as_ref().err())).collect()
    }

    /// Sends a batch to its shard, and retries each put that was not acknowledged. Returns results with the indexes of
    /// their puts.
    async fn send_batch(
        &self,
        batch: ShardBatch<BatchedPut>,
        class: WriteClass,
        deadline: Deadline,
    ) -> Vec<(usize, Result<WriteAck, Error>)> {
        let ShardBatch { shard, writes: puts, .. } = batch;
        let _share = match self.context.admit_to_shard(shard, class, puts.len()) {
            Ok(share) => share,
            Err(full) => return puts.iter().map(|put| (put.index, Err(full.clone()))).collect(),
        };
        let results = loop {
            let messages = puts.iter().map(|put| put.message.clone()).collect();
            let results = self.send_to_shard(shard, class, messages, deadline).await;
            let is_held_back = class == WriteClass::Bulk
                && results.iter().all(|it| it.as_ref().is_err_and(AttemptError::is_overloaded));
            if !is_held_back || self.context.runtime.instant() + BULK_ATTEMPT_TIME > deadline.0 {
                break results;
            }
            let _span = trace::span("router.backoff");
            self.context.runtime.sleep(BULK_RETRY_PAUSE).await;
        };
        let (mut ended, mut retries) = (Vec::with_capacity(puts.len()), Vec::new());
        for (BatchedPut { index, slot, message, permit }, result) in puts.into_iter().zip(results) {
            match result {
                Ok(written) => ended.push((index, Ok(written))),
                Err(failed) => retries.push(async move {
                    let _permit = permit;
                    (index, self.retry(WriteClass::Plain, slot, message, deadline, failed).await)
                }),
            }
        }
        ended.extend(join_all(retries).await);
        ended
    }
}

/// A put in a batch for one shard.
struct BatchedPut {
    /// Its index in the whole batch.
    index: usize,
    slot: Slot,
    message: internal::Write,
    permit: OwnedSemaphorePermit,
}
