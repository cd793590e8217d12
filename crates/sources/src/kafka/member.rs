//! A member of a source's consumer group. It learns which partitions this consumer should read, and samples the topic's offsets.
//!
//! The member fetches no messages. So it stays in its group however long the shards hold the messages back.

use std::sync::Arc;
use std::time::Duration;

use granary_runtime::Runtime;
use granary_types::Error;
use parking_lot::Mutex;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::types::RDKafkaRespErr;
use rdkafka::{ClientContext, Offset, TopicPartitionList};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::connection::Connection;
use super::{LastError, spawn_thread, topic_id};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const POLL_TIMEOUT: Duration = Duration::from_millis(50);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Leaves its group when it is dropped.
#[derive(Debug)]
pub(crate) struct Member {
    shared: Arc<Shared>,
    leave: CancellationToken,
}

/// The partitions that the group has given to this member last.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Assignment {
    /// Ascending.
    pub(crate) partitions: Vec<u32>,
    /// False during a rebalance, and while the member is outside of its group.
    pub(crate) is_current: bool,
}

/// The offsets of all partitions of the topic, by their numbers.
#[derive(Debug)]
pub(crate) struct Sample {
    /// The offsets are not older than this.
    pub(crate) began_at: Instant,
    pub(crate) topic_id: String,
    pub(crate) begins: Vec<u64>,
    /// After the last message, even if its transaction is open.
    pub(crate) ends: Vec<u64>,
    /// The first offsets from the time on that was asked for.
    pub(crate) at_time: Option<(i64, Vec<u64>)>,
}

#[derive(Debug, Default)]
struct Shared {
    assignment: watch::Sender<Assignment>,
    sample: watch::Sender<Option<Arc<Sample>>>,
    problem: Mutex<Option<Error>>,
    wanted_time_ms: Mutex<Option<i64>>,
    uncommitted: Mutex<Vec<(u32, u64)>>,
    /// Why the member stays out of its group.
    absence: Mutex<Option<Error>>,
    last_error: LastError,
    has_left: CancellationToken,
}

impl Member {
    pub(crate) fn join(runtime: &Runtime, connection: &Connection, group: &str, topic: &str) -> Result<Self, Error> {
        let (shared, leave) = (Arc::new(Shared::default()), CancellationToken::new());
        let failed = |error: KafkaError| shared.last_error.explain("join the consumer group", error);
        let mut config = connection.client_config(group);
        // Otherwise a partition would seem to end at an open transaction, which holds all later messages back.
        config.set("isolation.level", "read_uncommitted");
        let client: BaseConsumer<_> = config.create_with_context(Callbacks(Arc::clone(&shared))).map_err(failed)?;
        client.subscribe(&[topic]).map_err(failed)?;
        let thread =
            MemberThread { client, topic: topic.to_owned(), shared: Arc::clone(&shared), runtime: runtime.clone() };
        let token = leave.clone();
        spawn_thread("kafka-member", move || thread.run(&token))?;
        Ok(Self { shared, leave })
    }

    pub(crate) fn assignment(&self) -> watch::Receiver<Assignment> {
        self.shared.assignment.subscribe()
    }

    pub(crate) fn samples(&self) -> watch::Receiver<Option<Arc<Sample>>> {
        self.shared.sample.subscribe()
    }

    /// Waits for a sample that begins after `instant`, and that has the offsets at a time if one is given.
    pub(crate) async fn sample_after(&self, instant: Instant, time_ms: Option<i64>) -> Arc<Sample> {
        *self.shared.wanted_time_ms.lock() = time_ms;
        let fits =
            |it: &Arc<Sample>| it.began_at >= instant && it.at_time.as_ref().map(|(time_ms, _)| *time_ms) == time_ms;
        let mut samples = self.samples();
        let sample = samples
            .wait_for(|sample| sample.as_ref().is_some_and(fits))
            .await
            .expect("the member has the sender")
            .clone();
        sample.expect("the sample fits")
    }

    /// Why this member stays out of its group, why the last sample has failed, or why the group does not take this member.
    pub(crate) fn problem(&self) -> Option<Error> {
        let absence = self.shared.absence.lock().clone();
        absence.or_else(|| self.shared.problem.lock().clone())
    }

    /// Tells Kafka how far partitions are written, for tools that show the lag of groups. No consumer reads these offsets.
    pub(crate) fn commit(&self, offsets: Vec<(u32, u64)>) {
        *self.shared.uncommitted.lock() = offsets;
    }

    /// While a member has a reason to stay out of its group, the other members have its partitions. It goes on sampling.
    pub(crate) fn stay_out(&self, reason: Option<Error>) {
        *self.shared.absence.lock() = reason;
    }

    pub(crate) fn stays_out(&self) -> bool {
        self.shared.absence.lock().is_some()
    }

    /// Leaves the group, so that the other members get the partitions at once.
    pub(crate) async fn leave(&self) {
        self.leave.cancel();
        tokio::time::timeout(CALL_TIMEOUT, self.shared.has_left.cancelled()).await.ok();
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.leave.cancel();
    }
}

struct MemberThread {
    client: BaseConsumer<Callbacks>,
    topic: String,
    shared: Arc<Shared>,
    runtime: Runtime,
}

impl MemberThread {
    fn run(self, leave: &CancellationToken) {
        let (mut next_sample, mut refusal) = (self.runtime.instant(), None);
        let mut is_out = false;
        while !leave.is_cancelled() {
            is_out = self.update_subscription(is_out);
            while let Some(Err(error)) = self.client.poll(POLL_TIMEOUT) {
                refusal = is_refusal_of_group(&error).then_some(error).or(refusal);
            }
            refusal = refusal.filter(|_| !self.shared.assignment.borrow().is_current);
            if self.runtime.instant() < next_sample {
                continue;
            }
            let sampled = self.sample().map(|sample| self.shared.sample.send_replace(Some(Arc::new(sample))));
            let refused =
                refusal.as_ref().map(|error| self.shared.last_error.explain("join the consumer group", error));
            if sampled.is_ok() {
                self.shared.last_error.clear();
                self.commit();
            }
            *self.shared.problem.lock() = sampled.err().or(refused);
            next_sample = self.runtime.instant() + SAMPLE_INTERVAL;
        }
        drop(self.client);
        self.shared.has_left.cancel();
    }

    /// Leaves or joins the group as [`Member::stay_out`] has asked. Returns whether the member is outside now.
    fn update_subscription(&self, is_out: bool) -> bool {
        let stays_out = self.shared.absence.lock().is_some();
        match (is_out, stays_out) {
            (false, true) => {
                self.client.unsubscribe();
                true
            }
            (true, false) => self.client.subscribe(&[&self.topic]).is_err(),
            _ => is_out,
        }
    }

    fn sample(&self) -> Result<Sample, Error> {
        let (began_at, topic) = (self.runtime.instant(), &self.topic);
        let failed = |error: &dyn std::fmt::Display| {
            self.shared.last_error.explain(&format!("ask Kafka for the topic {topic}"), error)
        };
        let metadata = self.client.fetch_metadata(Some(topic), CALL_TIMEOUT).map_err(|error| failed(&error))?;
        let found = metadata.topics().iter().find(|it| it.name() == topic);
        let count = match found.map(|it| (it.error(), it.partitions().len())) {
            Some((None, count @ 1..)) => count,
            None | Some((None | Some(RDKafkaRespErr::RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART), _)) => {
                return Err(Error::invalid(format!("the topic {topic} does not exist")));
            }
            Some((Some(error), _)) => return Err(failed(&RDKafkaErrorCode::from(error))),
        };
        let offsets = |wanted| self.offsets(count, wanted).map_err(|error| failed(&error));
        let known = |all: Vec<Option<u64>>| {
            all.into_iter().collect::<Option<Vec<_>>>().ok_or_else(|| failed(&"a partition has no offsets"))
        };
        let (begins, ends) = (known(offsets(Offset::Beginning)?)?, known(offsets(Offset::End)?)?);
        let wanted_time_ms = *self.shared.wanted_time_ms.lock();
        let at_time = wanted_time_ms.map(|time_ms| {
            let first = offsets(Offset::Offset(time_ms))?;
            Ok::<_, Error>((time_ms, first.into_iter().zip(&ends).map(|(first, end)| first.unwrap_or(*end)).collect()))
        });
        let leader = found.map_or(0, |it| it.partitions()[0].leader());
        let topic_id =
            topic_id::fetch(self.client.client(), leader, topic, CALL_TIMEOUT).map_err(|error| failed(&error))?;
        Ok(Sample { began_at, topic_id, at_time: at_time.transpose()?, begins, ends })
    }

    /// `None` for a partition that has no message from a time on.
    fn offsets(&self, count: usize, wanted: Offset) -> Result<Vec<Option<u64>>, KafkaError> {
        let mut list = TopicPartitionList::new();
        (0..count as i32).try_for_each(|partition| list.add_partition_offset(&self.topic, partition, wanted))?;
        let mut offsets = vec![None; count];
        for element in self.client.offsets_for_times(list, CALL_TIMEOUT)?.elements() {
            element.error()?;
            if let (Offset::Offset(offset), Some(slot)) =
                (element.offset(), offsets.get_mut(element.partition() as usize))
            {
                *slot = u64::try_from(offset).ok();
            }
        }
        Ok(offsets)
    }

    fn commit(&self) {
        let mut list = TopicPartitionList::new();
        for (partition, offset) in std::mem::take(&mut *self.shared.uncommitted.lock()) {
            list.add_partition_offset(&self.topic, partition as i32, Offset::Offset(offset as i64)).ok();
        }
        if list.count() > 0
            && let Err(error) = self.client.commit(&list, CommitMode::Async)
        {
            tracing::debug!(%error, "the offsets are not committed to Kafka");
        }
    }
}

/// Whether an error is about the group. The samples notice errors of the connections and of the topic.
fn is_refusal_of_group(error: &KafkaError) -> bool {
    use RDKafkaErrorCode::{
        GroupAuthorizationFailed, GroupMaxSizeReached, InconsistentGroupProtocol, InvalidGroupId, InvalidSessionTimeout,
    };
    let refusals = [
        GroupAuthorizationFailed,
        GroupMaxSizeReached,
        InconsistentGroupProtocol,
        InvalidGroupId,
        InvalidSessionTimeout,
    ];
    error.rdkafka_error_code().is_some_and(|code| refusals.contains(&code))
}

struct Callbacks(Arc<Shared>);

impl ClientContext for Callbacks {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        super::log(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.0.last_error.record(&error, reason);
    }
}

impl ConsumerContext for Callbacks {
    fn rebalance(&self, client: &BaseConsumer<Self>, event: RDKafkaRespErr, list: &mut TopicPartitionList) {
        let answered = if event == RDKafkaRespErr::RD_KAFKA_RESP_ERR__ASSIGN_PARTITIONS {
            let mut partitions: Vec<_> = list.elements().iter().map(|it| it.partition().cast_unsigned()).collect();
            partitions.sort_unstable();
            self.0.assignment.send_replace(Assignment { partitions, is_current: true });
            client.assign(&TopicPartitionList::new())
        } else {
            self.0.assignment.send_modify(|assignment| assignment.is_current = false);
            client.unassign()
        };
        answered.unwrap_or_else(|error| tracing::debug!(%error, "a rebalance is not answered"));
    }
}
