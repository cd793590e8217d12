//! Clients that write and read until they are stopped, and record every call.
//!
//! Every value is put only once. Event times mostly increase. Some puts are late, some have equal event times, and the
//! event times of deletes are unique. Some writes time out after a few milliseconds, and a write with an unknown
//! outcome is sometimes retried with the same write id. Each record with hard deletes is written by one client only, so
//! that the checkers can tell its generations apart.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use granary_history::model::{Ack, Call, Change, Key, Level, Outcome, ReadCall, ReadResult, WriteCall};
use granary_history::{Client as HistoryClient, Recorder};
use granary_proto::convert::kind_of_status;
use granary_proto::v1::feature_store_client::FeatureStoreClient;
use granary_proto::v1::{self, ConsistencyLevel, value::Kind};
use granary_transport::GrpcChannel;
use granary_types::ErrorKind;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinHandle;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// The feature group in a cluster of the run's own.
pub const GROUP: &str = "chaos";
/// The number of records that many clients write.
pub const KEYS: u64 = 24;
/// 2024-01-01T00:00:00Z. Each write advances the event time by one second.
pub(crate) const EVENT_TIME_BASE: i64 = 1_704_067_200;
/// Longer than the router's own timeout, so that its error arrives.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// A timeout that is often shorter than a write, so that its outcome is unknown although nothing is broken.
const SHORT_TIMEOUT_MS: std::ops::Range<u64> = 1..60;
/// The percentage of writes with a short timeout.
const SHORT_TIMEOUT_PERCENT: u32 = 4;
/// The bound of reads at bounded staleness.
const MAX_STALENESS_MS: u64 = 1_000;

/// The features of [`GROUP`]: the first is the record identifier, the last the event time.
pub const FEATURES: [(&str, v1::FeatureType); 4] = [
    ("id", v1::FeatureType::String),
    ("value", v1::FeatureType::String),
    // Puts set it to the same text as the value, and updates leave it alone.
    ("kept", v1::FeatureType::String),
    ("at", v1::FeatureType::Fractional),
];

/// Creates a feature group with both stores. The first feature is the record identifier, the last the event time.
///
/// # Errors
/// The router's error.
pub async fn create_group<const N: usize>(
    channel: Channel,
    name: &str,
    features: [(&str, v1::FeatureType); N],
) -> Result<(), Status> {
    FeatureStoreClient::new(channel).create_feature_group(group_request(name, features)).await.map(|_| ())
}

/// The request of [`create_group`].
pub(crate) fn group_request<const N: usize>(
    name: &str,
    features: [(&str, v1::FeatureType); N],
) -> v1::CreateFeatureGroupRequest {
    let ((identifier, _), (event_time, _)) = (features[0], features[N - 1]);
    let feature = |(name, kind): (&str, v1::FeatureType)| v1::Feature {
        name: name.to_owned(),
        r#type: kind.into(),
        ..Default::default()
    };
    v1::CreateFeatureGroupRequest {
        name: name.to_owned(),
        record_identifier_feature: identifier.to_owned(),
        event_time_feature: event_time.to_owned(),
        features: features.into_iter().map(feature).collect(),
        online: Some(v1::OnlineConfig::default()),
        offline: Some(v1::OfflineConfig::default()),
        ..Default::default()
    }
}

/// Where the clients send their calls.
#[derive(Debug, Clone)]
pub struct Target {
    /// The connection to a router.
    pub channel: GrpcChannel,
    /// The feature group, which has [`FEATURES`].
    pub group: String,
    /// Whether a proxy may be in between, which reports a broken connection as unavailable, also after it has passed a
    /// write on.
    pub may_have_proxy: bool,
}

/// State shared by all clients.
#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    acknowledged: AtomicU64,
    ticks: AtomicU64,
    progress: Mutex<BTreeMap<u32, ShardProgress>>,
}

/// The acknowledged writes of one shard.
#[derive(Debug, Clone, Copy)]
struct ShardProgress {
    writes: u64,
    last: Instant,
    /// The longest time without an acknowledged write.
    longest_gap: Duration,
}

impl Shared {
    fn acknowledged(&self, shard: u32) {
        self.acknowledged.fetch_add(1, Ordering::Relaxed);
        let now = Instant::now();
        let mut progress = self.progress.lock();
        let progress =
            progress.entry(shard).or_insert(ShardProgress { writes: 0, last: now, longest_gap: Duration::ZERO });
        progress.writes += 1;
        progress.longest_gap = progress.longest_gap.max(now - progress.last);
        progress.last = now;
    }
}

/// The running clients.
#[derive(Debug)]
pub struct Workload {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<()>>,
}

impl Workload {
    /// Starts clients. Each has at most one call in flight and starts at most one call every `pace`.
    pub fn start(target: &Target, recorder: &Recorder, seed: u64, clients: u64, pace: Duration) -> Self {
        let shared = Arc::new(Shared::default());
        let start = |number: u64| {
            let client = Client {
                number,
                rng: StdRng::seed_from_u64(seed.wrapping_mul(1_000).wrapping_add(number)),
                store: FeatureStoreClient::new(target.channel.clone()),
                target: target.clone(),
                history: recorder.client(Some(number)),
                shared: Arc::clone(&shared),
                sessions: BTreeMap::new(),
                retry: None,
            };
            tokio::spawn(client.work(pace))
        };
        let clients = (0..clients).map(start).collect();
        Self { shared, clients }
    }

    /// The number of acknowledged writes so far.
    pub fn acknowledged(&self) -> u64 {
        self.shared.acknowledged.load(Ordering::Relaxed)
    }

    /// The number of acknowledged writes of each shard so far.
    pub fn acknowledged_by_shard(&self) -> BTreeMap<u32, u64> {
        self.shared.progress.lock().iter().map(|(shard, progress)| (*shard, progress.writes)).collect()
    }

    /// The longest time since the last call of this function in which some shard acknowledged nothing.
    pub fn take_longest_gap(&self) -> Duration {
        let (now, mut longest) = (Instant::now(), Duration::ZERO);
        for progress in self.shared.progress.lock().values_mut() {
            longest = longest.max(progress.longest_gap).max(now - progress.last);
            (progress.longest_gap, progress.last) = (Duration::ZERO, now);
        }
        longest
    }

    /// Stops the clients and waits for their last responses.
    ///
    /// # Errors
    /// When a client panicked.
    pub async fn stop(self) -> anyhow::Result<()> {
        self.shared.stop.store(true, Ordering::Relaxed);
        for client in self.clients {
            client.await?;
        }
        Ok(())
    }
}

struct Client {
    number: u64,
    rng: StdRng,
    store: FeatureStoreClient<GrpcChannel>,
    target: Target,
    history: HistoryClient,
    shared: Arc<Shared>,
    /// The latest session token of each shard.
    sessions: BTreeMap<u32, Vec<u8>>,
    /// A write with an unknown outcome that will be retried.
    retry: Option<WriteCall>,
}

impl Client {
    async fn work(mut self, pace: Duration) {
        let mut pace = tokio::time::interval(pace);
        pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while !self.shared.stop.load(Ordering::Relaxed) {
            pace.tick().await;
            match self.retry.take() {
                Some(call) => self.write(call).await,
                None if self.rng.random_bool(0.5) => {
                    let call = self.random_write();
                    self.write(call).await;
                }
                None => {
                    let call = self.random_read();
                    read(&mut self.store, &mut self.history, call, &self.sessions).await;
                }
            }
        }
    }

    fn own_hard_delete_key(&self) -> String {
        format!("reset-{}", self.number)
    }

    fn random_key(&mut self) -> String {
        format!("key-{}", self.rng.random_range(0..KEYS))
    }

    fn random_write(&mut self) -> WriteCall {
        let tick = i64::try_from(self.shared.ticks.fetch_add(1, Ordering::Relaxed)).unwrap_or(i64::MAX / 8);
        let on_reset_key = self.rng.random_bool(0.1);
        let key = if on_reset_key { self.own_hard_delete_key() } else { self.random_key() };
        let change = match self.rng.random_range(0..10) {
            0 => Change::SoftDelete,
            1..=3 if on_reset_key => Change::HardDelete,
            9 => Change::Patch { value: format!("{}-{tick}", self.number) },
            _ => Change::Put { value: format!("{}-{tick}", self.number) },
        };
        // Puts have even event times, many of them equal or late. Deletes have unique, odd ones.
        let event_time = match change {
            Change::Put { .. } | Change::Update { .. } | Change::Patch { .. } => {
                tick / 4 * 8 - 8 * self.rng.random_range(0..4) * i64::from(tick % 3 == 0)
            }
            Change::SoftDelete | Change::HardDelete | Change::ExpiredPut { .. } => 2 * tick + 1,
        };
        let write_id = format!("{:032x}", self.rng.random::<u128>());
        WriteCall {
            key: Key::new(self.target.group.as_str(), key),
            change,
            event_time: EVENT_TIME_BASE + event_time,
            write_id,
        }
    }

    fn random_read(&mut self) -> ReadCall {
        let level = match self.rng.random_range(0..6) {
            0..=2 => Level::Linearizable,
            3 => Level::Session,
            4 => Level::BoundedStaleness { max_staleness_ms: MAX_STALENESS_MS },
            _ => Level::Eventual,
        };
        let batch = self.rng.random_bool(0.2);
        let count = if batch { 4 } else { 1 };
        let mut keys: Vec<String> = (0..count).map(|_| self.random_key()).collect();
        if self.rng.random_bool(0.1) {
            keys[0] = format!("reset-{}", self.number);
        }
        keys.sort();
        keys.dedup();
        ReadCall { group: self.target.group.clone(), keys, batch, level }
    }

    async fn write(&mut self, call: WriteCall) {
        let has_short_timeout = self.rng.random_ratio(SHORT_TIMEOUT_PERCENT, 100);
        let short_timeout = Duration::from_millis(self.rng.random_range(SHORT_TIMEOUT_MS));
        let timeout = if has_short_timeout { short_timeout } else { CALL_TIMEOUT };
        match write(&self.target, &mut self.history, &call, timeout).await {
            Ok(response) => {
                self.shared.acknowledged(response.shard);
                self.sessions.insert(response.shard, response.session.to_vec());
            }
            Err(Outcome::Unknown { .. }) if self.rng.random_bool(0.5) => self.retry = Some(call),
            Err(_) => {}
        }
    }
}

/// Makes and records a write.
pub(crate) async fn write(
    target: &Target,
    history: &mut HistoryClient,
    call: &WriteCall,
    timeout: Duration,
) -> Result<v1::WriteResponse, Outcome> {
    history.begin(Call::Write(call.clone()));
    let result =
        match tokio::time::timeout(timeout, send(&mut FeatureStoreClient::new(target.channel.clone()), call)).await {
            Ok(result) => result.map_err(|status| outcome_of(&status, target.may_have_proxy)),
            Err(_) => Err(Outcome::Unknown { error: "timeout".to_owned() }),
        };
    let written = |response: &v1::WriteResponse| {
        Outcome::Written(Ack {
            shard: Some(response.shard),
            log_index: Some(response.raft_index),
            stamp: None,
            became_online: Some(response.became_online),
        })
    };
    history.end(result.as_ref().map_or_else(Outcome::clone, written), None);
    result
}

async fn send(store: &mut FeatureStoreClient<GrpcChannel>, call: &WriteCall) -> Result<v1::WriteResponse, Status> {
    let text = |name: &str, text: String| v1::FeatureValue {
        name: name.to_owned(),
        value: Some(v1::Value { kind: Some(Kind::Text(text)) }),
    };
    let id = u128::from_str_radix(&call.write_id, 16).unwrap_or_default().to_be_bytes().to_vec();
    let (key, event_time) = (call.key.key.clone(), call.event_time.to_string());
    let mode = match &call.change {
        Change::Put { value } | Change::ExpiredPut { value, .. } => {
            let record = vec![
                text("id", key),
                text("value", value.clone()),
                text("kept", value.clone()),
                text("at", event_time),
            ];
            let ttl = if let Change::ExpiredPut { ttl, .. } = call.change { u32::try_from(ttl).ok() } else { None };
            let request = v1::PutRecordRequest {
                feature_group: call.key.group.clone(),
                record,
                ttl: ttl.map(|value| v1::Ttl { unit: v1::TtlUnit::Seconds.into(), value }),
                write_id: id.into(),
                ..Default::default()
            };
            return Ok(store.put_record(request).await?.into_inner());
        }
        Change::Update { .. } => unreachable!("the native API has patches"),
        Change::Patch { value } => {
            let request = v1::UpdateRecordRequest {
                feature_group: call.key.group.clone(),
                record_identifier: key,
                features: vec![text("value", value.clone()), text("at", event_time)],
                write_id: id.into(),
                ..Default::default()
            };
            return Ok(store.update_record(request).await?.into_inner());
        }
        Change::SoftDelete => v1::DeletionMode::Soft,
        Change::HardDelete => v1::DeletionMode::Hard,
    };
    let request = v1::DeleteRecordRequest {
        feature_group: call.key.group.clone(),
        record_identifier: key,
        event_time,
        mode: mode.into(),
        write_id: id.into(),
        ..Default::default()
    };
    Ok(store.delete_record(request).await?.into_inner())
}

/// The outcome of a write that returned an error. It certainly had no effect only if the router itself sent the error,
/// with a kind that says so.
fn outcome_of(status: &Status, may_have_proxy: bool) -> Outcome {
    let error = format!("{:?}: {}", status.code(), status.message());
    let may_be_from_proxy = may_have_proxy && status.code() == Code::Unavailable;
    let sent_by_router = std::error::Error::source(status).is_none() && !may_be_from_proxy;
    let kinds =
        [ErrorKind::Invalid, ErrorKind::NotFound, ErrorKind::Conflict, ErrorKind::Overloaded, ErrorKind::Unavailable];
    if sent_by_router && kinds.contains(&kind_of_status(status)) && status.code() != Code::OutOfRange {
        Outcome::Failed { error }
    } else {
        Outcome::Unknown { error }
    }
}

/// Makes and records a read; `false` if a key could not be read. A failed read has no effect, whatever its error.
pub(crate) async fn read(
    store: &mut FeatureStoreClient<GrpcChannel>,
    history: &mut HistoryClient,
    call: ReadCall,
    sessions: &BTreeMap<u32, Vec<u8>>,
) -> bool {
    history.begin(Call::Read(call.clone()));
    let seen = tokio::time::timeout(CALL_TIMEOUT, ask(store, &call, sessions)).await;
    let outcome = match seen {
        Ok(Ok(seen)) => Outcome::Read(seen),
        Ok(Err(status)) => Outcome::Failed { error: format!("{:?}: {}", status.code(), status.message()) },
        Err(_) => Outcome::Failed { error: "timeout".to_owned() },
    };
    let is_answered = matches!(&outcome, Outcome::Read(seen) if !seen.contains(&ReadResult::Error));
    history.end(outcome, None);
    is_answered
}

async fn ask(
    store: &mut FeatureStoreClient<GrpcChannel>,
    call: &ReadCall,
    sessions: &BTreeMap<u32, Vec<u8>>,
) -> Result<Vec<ReadResult>, Status> {
    let (level, max_staleness_ms) = match call.level {
        Level::Linearizable => (ConsistencyLevel::Linearizable, 0),
        Level::Session => (ConsistencyLevel::Session, 0),
        Level::BoundedStaleness { max_staleness_ms } => (ConsistencyLevel::BoundedStaleness, max_staleness_ms),
        Level::Eventual => (ConsistencyLevel::Eventual, 0),
    };
    let sessions = match call.level {
        Level::Session => sessions.values().map(|token| token.clone().into()).collect(),
        _ => Vec::new(),
    };
    let max_staleness_ms = u32::try_from(max_staleness_ms).unwrap_or(u32::MAX);
    let consistency = Some(v1::Consistency { level: level.into(), sessions, max_staleness_ms });
    if !call.batch {
        let request = v1::GetRecordRequest {
            feature_group: call.group.clone(),
            record_identifier: call.keys[0].clone(),
            feature_names: Vec::new(),
            consistency,
        };
        let response = store.get_record(request).await?.into_inner();
        return Ok(vec![if response.found { read_result(&response.record) } else { ReadResult::Absent }]);
    }
    let keys = v1::RecordKeys {
        feature_group: call.group.clone(),
        record_identifiers: call.keys.clone(),
        feature_names: Vec::new(),
    };
    let response =
        store.batch_get_record(v1::BatchGetRecordRequest { keys: vec![keys], consistency }).await?.into_inner();
    let unanswered = |key: &String| {
        response.errors.iter().any(|error| error.record_identifier == *key)
            || response.unprocessed.iter().any(|keys| keys.record_identifiers.contains(key))
    };
    let seen = |key: &String| match response.records.iter().find(|record| record.record_identifier == *key) {
        Some(record) => read_result(&record.record),
        None if unanswered(key) => ReadResult::Error,
        None => ReadResult::Absent,
    };
    Ok(call.keys.iter().map(seen).collect())
}

fn read_result(record: &[v1::FeatureValue]) -> ReadResult {
    let text = |name: &str| {
        let value = record.iter().find(|feature| feature.name == name)?.value.as_ref()?;
        match value.kind.as_ref()? {
            Kind::Text(text) => Some(text.clone()),
            other => Some(format!("{other:?}")),
        }
    };
    // Report a record without its value as a value that nobody put, so that the checkers reject it.
    let value = text("value").unwrap_or_else(|| format!("a record without value: {record:?}"));
    ReadResult::Value { value, event_time: text("at").and_then(|at| at.parse().ok()) }
}
