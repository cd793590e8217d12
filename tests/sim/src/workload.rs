//! The clients. Each makes one call at a time through its router and records the call and its outcome.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::time::Duration;

use granary_history::Client;
use granary_history::model::{Ack, Call, Change, Key, Level, Outcome, ReadCall, ReadResult, WriteCall};
use granary_proto::v1;
use granary_router::{
    BatchGetCommand, BatchKeys, Consistency, DeleteCommand, GetCommand, ListCommand, OnlineRecord, PutCommand, Router,
    Session, UpdateCommand,
};
use granary_runtime::Runtime;
use granary_types::record::RawValue;
use granary_types::{Error, ErrorKind, Ttl, TtlUnit, WriteId};
use parking_lot::Mutex;

use crate::net::Net;
use crate::rng::Rng;

/// Feature groups with the same records, so that one shard's change log feeds several tables.
pub(crate) const GROUPS: [&str; 2] = ["flights", "riders"];
/// Small, so that clients compete for the same records.
const KEYS: u64 = 6;
/// The only record that is hard-deleted, because records with hard deletes are checked by weaker rules.
const RESET_KEY: &str = "reset";
const EVENT_TIME_BASE: i64 = 1_700_000_000;
const STALENESS_MS: u32 = 2_000;
/// The time to live of the records that have already expired when they are put: event times are years in the past, and
/// no clock is ever that far off.
const TTL_SECONDS: u32 = 60;

/// State shared by the clients of a run.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) stop: AtomicBool,
    pub(crate) running: AtomicUsize,
    event_time: AtomicI64,
    values: AtomicUsize,
    /// Records that were put with a time to live, by group and key.
    expired_puts: Mutex<Vec<(String, String)>>,
}

impl Shared {
    pub(crate) fn new() -> Arc<Self> {
        let (stop, running) = (AtomicBool::new(false), AtomicUsize::new(0));
        let (event_time, values) = (AtomicI64::new(EVENT_TIME_BASE), AtomicUsize::new(0));
        Arc::new(Self { stop, running, event_time, values, expired_puts: Mutex::default() })
    }

    /// Returns the group and key of every record that was put with a time to live.
    pub(crate) fn expired_puts(&self) -> Vec<(String, String)> {
        self.expired_puts.lock().clone()
    }
}

/// All keys of the workload.
pub(crate) fn keys() -> Vec<String> {
    (0..KEYS).map(|number| format!("k{number}")).chain([RESET_KEY.to_owned()]).collect()
}

/// Creates the feature groups, retrying until they exist.
pub(crate) async fn create_groups(router: Router, runtime: Runtime, done: Arc<AtomicBool>) {
    for name in GROUPS {
        let feature = |name: &str, kind: v1::FeatureType| v1::Feature {
            name: name.to_owned(),
            r#type: kind.into(),
            ..Default::default()
        };
        let request = v1::CreateFeatureGroupRequest {
            name: name.to_owned(),
            features: vec![
                feature("id", v1::FeatureType::String),
                feature("at", v1::FeatureType::Fractional),
                feature("value", v1::FeatureType::String),
                feature("kept", v1::FeatureType::String),
            ],
            record_identifier_feature: "id".to_owned(),
            event_time_feature: "at".to_owned(),
            online: Some(v1::OnlineConfig::default()),
            offline: Some(v1::OfflineConfig::default()),
            ..Default::default()
        };
        while let Err(error) = router.create_feature_group(request.clone()).await {
            if error.kind == ErrorKind::InUse {
                break;
            }
            runtime.sleep(Duration::from_millis(200)).await;
        }
    }
    done.store(true, Ordering::SeqCst);
}

/// A client that makes calls until the run stops it.
pub(crate) struct ClientTask {
    pub(crate) shared: Arc<Shared>,
    pub(crate) router: Router,
    pub(crate) runtime: Runtime,
    /// The network, and the name of this host in it.
    pub(crate) net: Net,
    pub(crate) host: String,
    pub(crate) client: Client,
    pub(crate) session: Session,
    pub(crate) rng: Rng,
    pub(crate) only_reads: bool,
    /// Its acknowledged puts.
    pub(crate) puts: Vec<(WriteId, WriteCall, PutCommand)>,
}

impl ClientTask {
    pub(crate) async fn run(mut self) {
        self.shared.running.fetch_add(1, Ordering::SeqCst);
        while !self.shared.stop.load(Ordering::SeqCst) {
            self.one_call().await;
            let think = Duration::from_millis(self.rng.between(5, 250));
            self.runtime.sleep(think).await;
        }
        self.shared.running.fetch_sub(1, Ordering::SeqCst);
    }

    async fn one_call(&mut self) {
        match self.rng.below(100) {
            0..=69 if self.only_reads => self.get().await,
            _ if self.only_reads => self.batch_get().await,
            0..=30 => self.put().await,
            31..=33 => self.repeat_put().await,
            34..=37 => self.put_expired().await,
            38..=49 => self.update().await,
            50..=57 => self.delete(false).await,
            58..=61 => self.delete(true).await,
            62..=84 => self.get().await,
            85..=88 => self.list().await,
            _ => self.batch_get().await,
        }
    }

    fn group(&mut self) -> String {
        (*self.rng.pick(&GROUPS)).to_owned()
    }

    fn key(&mut self) -> String {
        if self.rng.per_mille(60) { RESET_KEY.to_owned() } else { format!("k{}", self.rng.below(KEYS)) }
    }

    /// Mostly newer than all earlier ones, sometimes equal to another one, sometimes older.
    fn event_time(&mut self) -> i64 {
        let newest = self.shared.event_time.fetch_add(1, Ordering::SeqCst);
        match self.rng.below(10) {
            0 => newest - i64::try_from(self.rng.below(40)).expect("small"),
            1 => self.shared.event_time.load(Ordering::SeqCst) - 2,
            _ => newest,
        }
    }

    fn write_id(&mut self) -> WriteId {
        WriteId(u128::from(self.rng.next()) << 64 | u128::from(self.rng.next()))
    }

    async fn put(&mut self) {
        let (group, key, event_time) = (self.group(), self.key(), self.event_time());
        self.put_record(group, key, event_time, None).await;
    }

    async fn put_record(&mut self, group: String, key: String, event_time: i64, ttl: Option<Ttl>) {
        let id = self.write_id();
        let value = format!("v{}", self.shared.values.fetch_add(1, Ordering::SeqCst));
        let text = |name: &str, text: String| (name.to_owned(), RawValue::Text(text));
        let command = PutCommand {
            group: group.clone(),
            values: vec![
                text("id", key.clone()),
                text("at", event_time.to_string()),
                text("value", value.clone()),
                text("kept", value.clone()),
            ],
            targets: None,
            ttl,
            write_id: Some(id),
            timeout: Some(Duration::from_secs(4)),
        };
        let change = match ttl {
            Some(_) => Change::ExpiredPut { value, ttl: TTL_SECONDS.into() },
            None => Change::Put { value },
        };
        let call = WriteCall { key: Key::new(group, key), change, event_time, write_id: hex(id) };
        let router = self.router.clone();
        if self.write(id, call.clone(), || router.put(command.clone())).await {
            self.puts.push((id, call, command));
        }
    }

    /// Sends an earlier put again, perhaps after restarts and snapshots. It must have no effect.
    async fn repeat_put(&mut self) {
        if !self.puts.is_empty() {
            let (router, (id, call, command)) = (self.router.clone(), self.rng.pick(&self.puts).clone());
            self.write(id, call, || router.put(command.clone())).await;
        }
    }

    /// Puts a new record that has already expired. Half of the time it puts the record again soon after, with the same
    /// event time but without a time to live: the store may remove the first version but never the second.
    async fn put_expired(&mut self) {
        let (group, event_time) = (self.group(), self.event_time());
        let key = {
            let mut expired_puts = self.shared.expired_puts.lock();
            let key = format!("f{}", expired_puts.len());
            expired_puts.push((group.clone(), key.clone()));
            key
        };
        let ttl = Ttl::new(TtlUnit::Seconds, TTL_SECONDS).expect("positive");
        self.put_record(group.clone(), key.clone(), event_time, Some(ttl)).await;
        if self.rng.per_mille(500) {
            let pause = Duration::from_millis(self.rng.between(0, 2_000));
            self.runtime.sleep(pause).await;
            self.put_record(group, key, event_time, None).await;
        }
    }

    /// Replaces the value and the event time, and leaves the feature `kept` as it is: in the first group as SageMaker's update
    /// does, and in the second by a patch.
    async fn update(&mut self) {
        let (group, key, event_time, id) = (self.group(), self.key(), self.event_time(), self.write_id());
        let value = format!("v{}", self.shared.values.fetch_add(1, Ordering::SeqCst));
        let text = |name: &str, text: String| (name.to_owned(), RawValue::Text(text));
        let command = UpdateCommand {
            group: group.clone(),
            identifier: key.clone(),
            values: vec![text("at", event_time.to_string()), text("value", value.clone())],
            nulls: Vec::new(),
            targets: None,
            ttl: None,
            write_id: Some(id),
            timeout: Some(Duration::from_secs(4)),
        };
        let is_patch = group == GROUPS[1];
        let change = if is_patch { Change::Patch { value } } else { Change::Update { value } };
        let call = WriteCall { key: Key::new(group, key), change, event_time, write_id: hex(id) };
        let router = self.router.clone();
        if is_patch {
            self.write(id, call, || router.update_record(command.clone())).await;
        } else {
            self.write(id, call, || router.renew_record(command.clone())).await;
        }
    }

    /// Lists a group in pages of two records. For the checkers this is a linearizable read of every key.
    async fn list(&mut self) {
        let group = self.group();
        let keys = keys();
        let call = ReadCall { group: group.clone(), keys: keys.clone(), batch: true, level: Level::Linearizable };
        self.client.begin(Call::Read(call));
        let outcome = match list_all(&self.router, &group).await {
            Ok(records) => {
                Outcome::Read(keys.iter().map(|key| records.get(key).map_or(ReadResult::Absent, read_result)).collect())
            }
            Err(error) => Outcome::Failed { error: error.message },
        };
        self.client.end(outcome, None);
    }

    async fn delete(&mut self, hard: bool) {
        let (group, event_time, id) = (self.group(), self.event_time(), self.write_id());
        let key = if hard { RESET_KEY.to_owned() } else { self.key() };
        let command = DeleteCommand {
            group: group.clone(),
            identifier: key.clone(),
            event_time: event_time.to_string(),
            hard,
            targets: None,
            write_id: Some(id),
            timeout: Some(Duration::from_secs(4)),
        };
        let change = if hard { Change::HardDelete } else { Change::SoftDelete };
        let call = WriteCall { key: Key::new(group, key), change, event_time, write_id: hex(id) };
        let router = self.router.clone();
        self.write(id, call, || router.delete_record(command.clone())).await;
    }

    /// Makes a write. If its outcome is unknown, half of the time it is retried with the same write id. Returns whether it
    /// was acknowledged.
    async fn write<F>(&mut self, id: WriteId, call: WriteCall, attempt: impl Fn() -> F) -> bool
    where
        F: Future<Output = Result<granary_router::WriteAck, Error>>,
    {
        for _ in 0..2 {
            self.client.begin(Call::Write(call.clone()));
            let outcome = attempt().await;
            let is_unknown = match outcome {
                Ok(written) => {
                    self.session.merge(&written.session());
                    let ack = Ack {
                        shard: Some(written.shard.0),
                        log_index: Some(written.raft_index),
                        stamp: None,
                        became_online: Some(written.became_online),
                    };
                    self.client.end(Outcome::Written(ack), None);
                    return true;
                }
                Err(error) => {
                    let outcome = self.outcome_of(id, &error);
                    let is_unknown = matches!(outcome, Outcome::Unknown { .. });
                    self.client.end(outcome, None);
                    is_unknown
                }
            };
            if !is_unknown || self.rng.per_mille(500) {
                break;
            }
        }
        false
    }

    /// A write has failed only if it certainly had no effect. If a rejected request arrives twice, the second one may
    /// still be accepted.
    fn outcome_of(&self, id: WriteId, error: &Error) -> Outcome {
        let text = format!("{:?}: {}", error.kind, error.message);
        match error.kind {
            ErrorKind::Invalid
            | ErrorKind::NotFound
            | ErrorKind::InUse
            | ErrorKind::Conflict
            | ErrorKind::Forbidden
            | ErrorKind::LimitExceeded
            | ErrorKind::Overloaded
            | ErrorKind::Unavailable
                if !self.net.is_duplicated(&self.host, &id.0.to_be_bytes()) =>
            {
                Outcome::Failed { error: text }
            }
            _ => Outcome::Unknown { error: text },
        }
    }

    fn level(&mut self) -> (Level, Consistency) {
        match self.rng.below(10) {
            0..=4 => (Level::Linearizable, Consistency::Linearizable),
            5..=6 => (Level::Session, Consistency::Session(self.session.clone())),
            7..=8 => (
                Level::BoundedStaleness { max_staleness_ms: STALENESS_MS.into() },
                Consistency::BoundedStaleness(STALENESS_MS),
            ),
            _ => (Level::Eventual, Consistency::Eventual),
        }
    }

    async fn get(&mut self) {
        let (group, key, (level, consistency)) = (self.group(), self.key(), self.level());
        read_one(&self.router, &mut self.client, group, key, level, consistency).await;
    }

    async fn batch_get(&mut self) {
        let (group, (level, consistency)) = (self.group(), self.level());
        let keys = keys();
        let call = ReadCall { group: group.clone(), keys: keys.clone(), batch: true, level };
        self.client.begin(Call::Read(call));
        let identifiers = keys.clone();
        let command = BatchGetCommand {
            keys: vec![BatchKeys { group, identifiers, features: Vec::new() }],
            consistency,
            timeout: Some(Duration::from_secs(4)),
        };
        let outcome = match self.router.batch_get(command).await {
            Ok(response) => {
                let mut seen = vec![ReadResult::Absent; keys.len()];
                for found in &response.records {
                    seen[found.identifier] = read_result(&found.record);
                }
                for failed in &response.failures {
                    seen[failed.identifier] = ReadResult::Error;
                }
                Outcome::Read(seen)
            }
            Err(error) => Outcome::Failed { error: error.message },
        };
        self.client.end(outcome, None);
    }
}

/// Lists all records of a group.
async fn list_all(router: &Router, group: &str) -> Result<BTreeMap<String, OnlineRecord>, Error> {
    let timeout = Some(Duration::from_secs(4));
    let mut command = ListCommand {
        group: group.to_owned(),
        limit: 2,
        features: Some(Vec::new()),
        timeout,
        ..ListCommand::default()
    };
    let mut records = BTreeMap::new();
    loop {
        let page = router.list_records(command.clone()).await?;
        for listed in page.records {
            let Some(record) = listed.record else { continue };
            let twice = records.insert(listed.identifier.clone(), record).is_some();
            assert!(!twice, "{group}/{} is listed twice", listed.identifier);
        }
        match page.next {
            Some(next) => command.after = Some(next),
            None => return Ok(records),
        }
    }
}

/// Reads one record and records the call; `false` if it failed.
pub(crate) async fn read_one(
    router: &Router,
    client: &mut Client,
    group: String,
    key: String,
    level: Level,
    consistency: Consistency,
) -> bool {
    let call = ReadCall { group: group.clone(), keys: vec![key.clone()], batch: false, level };
    client.begin(Call::Read(call));
    let timeout = Some(Duration::from_secs(4));
    let command = GetCommand { group, identifier: key, features: Vec::new(), consistency, timeout };
    let (outcome, answered) = match router.get(command).await {
        Ok(Some(record)) => (Outcome::Read(vec![read_result(&record)]), true),
        Ok(None) => (Outcome::Read(vec![ReadResult::Absent]), true),
        Err(error) => (Outcome::Failed { error: error.message }, false),
    };
    client.end(outcome, None);
    answered
}

fn read_result(record: &OnlineRecord) -> ReadResult {
    match record.get("value").map(RawValue::from) {
        Some(RawValue::Text(value)) => ReadResult::Value { value, event_time: Some(record.event_time.seconds()) },
        _ => ReadResult::Error,
    }
}

/// Formats a write id as in the offline table.
pub(crate) fn hex(id: WriteId) -> String {
    format!("{:032x}", id.0)
}
