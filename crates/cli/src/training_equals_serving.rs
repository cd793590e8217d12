//! Tests TS-1 with random histories against two running clusters whose clocks the test moves.
//!
//! The *subject* gets a history as it happens in practice: late, loaded, with bad writes that are reverted, and with expiry
//! scans in between. The *oracle* gets only the good events, each at its event time, and is read online. A training set of
//! the subject must have what the oracle has served. No rule of the store is written down here.
//!
//! `GRANARY_SEED=7` repeats a run, and `GRANARY_ROUNDS=50` makes a longer one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch, StringArray};
use arrow::datatypes::Int64Type;
use arrow::ipc::writer::StreamWriter;
use granary_proto::v1::{self, load_request, training_set_request};
use granary_runtime::{Clock, Runtime};
use granary_server::config::Config;
use granary_server::config::units::ByteCount;
use granary_server::roles::dev::{Cluster, start_for_demo};
use granary_types::EventTime;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::client::{Client, Options, arrow_batches};

const SECOND: u64 = 1_000_000_000;
const MINUTE: u64 = 60 * SECOND;
/// A round has events in this many minutes, and reads until twice as many have passed.
const MINUTES: u64 = 40;
const RECORDS: i64 = 24;
const GROUP_TTL_MINUTES: u32 = 9;
/// The look-back of each version of the feature service, in seconds.
const LOOK_BACKS: [u64; 2] = [0, 5 * 60];

/// A clock that stands still until the test moves it.
#[derive(Debug)]
struct TestClock(AtomicU64);

impl Clock for TestClock {
    fn now_nanos(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }
}

#[derive(Debug)]
struct RandomIds;

impl granary_runtime::Rng for RandomIds {
    fn next_u128(&self) -> u128 {
        rand::random()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Put { ttl_minutes: Option<u32> },
    Delete(v1::DeletionMode),
    Load,
}

#[derive(Debug, Clone, Copy)]
struct Event {
    record: i64,
    /// Nanoseconds since the Unix epoch.
    time: u64,
    kind: Kind,
    /// Unique in a round.
    value: i64,
    /// When it arrives.
    written: u64,
}

/// What a read or a training set has for each record, for each version of the service.
type Values = [Vec<Option<i64>>; LOOK_BACKS.len()];

/// A cluster, and the feature group and service of the present round.
struct Store {
    cluster: Cluster,
    client: Client,
    clock: Arc<TestClock>,
    name: String,
}

fn text(nanos: u64) -> String {
    EventTime::from_nanos(nanos.into()).expect("near now").to_string()
}

fn ttl(minutes: u32) -> v1::Ttl {
    v1::Ttl { unit: v1::TtlUnit::Minutes.into(), value: minutes }
}

fn ipc(columns: Vec<(&str, ArrayRef)>) -> bytes::Bytes {
    let batch = RecordBatch::try_from_iter(columns).expect("columns of one length");
    let mut writer = StreamWriter::try_new(Vec::new(), &batch.schema()).expect("in memory");
    writer.write(&batch).expect("in memory");
    writer.into_inner().expect("in memory").into()
}

fn integers(batches: &[RecordBatch], column: &str) -> Vec<Option<i64>> {
    batches.iter().flat_map(|batch| batch[column].as_primitive::<Int64Type>()).collect()
}

impl Store {
    async fn start(now: u64) -> Self {
        let (mut config, clock) = (Config::default(), Arc::new(TestClock(now.into())));
        config.node.change_log_seal_interval = Duration::from_millis(20);
        // The scan for expired records sees only those that have left the memtable.
        config.node.memtable_bytes = Some(ByteCount(12 << 10));
        config.node.expiry_interval = Duration::from_millis(100);
        config.compactor.poll_interval = Duration::from_millis(20);
        config.compactor.flush_interval = Duration::from_millis(100);
        let runtime = Runtime::new(Arc::clone(&clock) as _, Arc::new(RandomIds));
        let cluster = start_for_demo(config, 3, None, runtime).await.expect("a cluster");
        let options = Options { timeout: Duration::from_secs(120), ..Options::default() };
        let client = Client::new(&cluster.endpoint(), &options).expect("a client");
        Self { cluster, client, clock, name: String::new() }
    }

    fn move_clock(&self, to: u64) {
        assert!(self.clock.0.swap(to, Ordering::SeqCst) <= to, "the clock only moves forward");
    }

    async fn create(&mut self, name: String, has_history: bool) {
        let feature = |name: &str, kind: v1::FeatureType| v1::Feature {
            name: name.into(),
            r#type: kind.into(),
            ..Default::default()
        };
        let (integral, string) = (v1::FeatureType::Integral, v1::FeatureType::String);
        let group = v1::CreateFeatureGroupRequest {
            name: name.clone(),
            features: vec![feature("id", integral), feature("at", string), feature("value", integral)],
            record_identifier_feature: "id".into(),
            event_time_feature: "at".into(),
            online: Some(v1::OnlineConfig { ttl: Some(ttl(GROUP_TTL_MINUTES)), ..Default::default() }),
            offline: has_history.then(v1::OfflineConfig::default),
            ..Default::default()
        };
        let store = &mut self.client.store;
        store.create_feature_group(group).await.expect("a group");
        let [first, second] = LOOK_BACKS.map(|look_back_seconds| {
            vec![v1::FeatureSelection { feature_group: name.clone(), look_back_seconds, ..Default::default() }]
        });
        let service = v1::CreateFeatureServiceRequest { name: name.clone(), selections: first, ..Default::default() };
        store.create_feature_service(service).await.expect("a service");
        let version = v1::UpdateFeatureServiceRequest { name: name.clone(), selections: second, description: None };
        store.update_feature_service(version).await.expect("a version");
        self.name = name;
    }

    /// Returns whether the store has accepted the event. It refuses a hard delete that is older than the record.
    async fn write(&mut self, event: Event) -> bool {
        // Numeric identifiers are one record, however they are spelled.
        let record = format!("{:0width$}", event.record, width = event.value.unsigned_abs() as usize % 4);
        let (feature_group, event_time) = (self.name.clone(), text(event.time));
        match event.kind {
            Kind::Put { ttl_minutes } => {
                let value = |(name, text): (&str, String)| v1::FeatureValue {
                    name: name.into(),
                    value: Some(v1::Value { kind: Some(v1::value::Kind::Text(text)) }),
                };
                let record = [("id", record), ("at", event_time), ("value", event.value.to_string())].map(value).into();
                let put =
                    v1::PutRecordRequest { feature_group, record, ttl: ttl_minutes.map(ttl), ..Default::default() };
                self.client.store.put_record(put).await.expect("a put");
            }
            Kind::Delete(mode) => {
                let (record_identifier, mode) = (record, mode.into());
                let delete = v1::DeleteRecordRequest {
                    feature_group,
                    record_identifier,
                    event_time,
                    mode,
                    ..Default::default()
                };
                if let Err(status) = self.client.store.delete_record(delete).await {
                    assert!(status.message().contains("not older than the record's"), "{status}");
                    return false;
                }
            }
            Kind::Load => unreachable!("rows are loaded together"),
        }
        true
    }

    async fn load(&mut self, events: &[Event]) {
        let load_id = format!("load{}", events[0].value);
        let rows = ipc(vec![
            ("id", Arc::new(Int64Array::from_iter_values(events.iter().map(|event| event.record)))),
            ("at", Arc::new(StringArray::from_iter_values(events.iter().map(|event| text(event.time))))),
            ("value", Arc::new(Int64Array::from_iter_values(events.iter().map(|event| event.value)))),
        ]);
        let options = v1::LoadOptions { feature_group: self.name.clone(), load_id, ..Default::default() };
        let parts =
            [load_request::Part::Options(options), load_request::Part::Ipc(rows), load_request::Part::Commit(true)];
        let messages = tokio_stream::iter(parts.map(|part| v1::LoadRequest { part: Some(part) }));
        let job = self.client.jobs.load(messages).await.expect("a load").into_inner();
        assert!(matches!(self.outcome_of(job).await, v1::job::Outcome::Load(load) if load.rows == events.len() as u64));
    }

    async fn revert(&mut self, written_from: u64, written_until: u64) {
        let [written_from_us, written_until_us] =
            [written_from, written_until].map(|nanos| (nanos / 1_000).cast_signed());
        let feature_group = self.name.clone();
        let revert =
            v1::RevertRequest { feature_group, written_from_us, written_until_us, apply: true, ..Default::default() };
        let job = self.client.jobs.revert(revert).await.expect("a revert").into_inner();
        assert!(
            matches!(self.outcome_of(job).await, v1::job::Outcome::Revert(revert) if revert.unrestored_records == 0)
        );
    }

    async fn outcome_of(&mut self, mut job: v1::Job) -> v1::job::Outcome {
        while job.state() == v1::JobState::Running {
            let request = v1::GetJobRequest { id: job.id, wait_ms: 5_000 };
            job = self.client.jobs.get_job(request).await.expect("a job").into_inner();
        }
        job.outcome.unwrap_or_else(|| panic!("the job has failed: {:?}", job.error))
    }

    /// Reads all records online, and one that does not exist.
    async fn read(&mut self) -> Values {
        let mut values = Values::default();
        for (feature_service_version, values) in (1..).zip(&mut values) {
            let record_identifiers = (0..=RECORDS).map(|record| record.to_string()).collect();
            let read = v1::GetFeaturesRequest {
                keys: vec![v1::EntityKeys { name: "id".into(), record_identifiers }],
                feature_service: self.name.clone(),
                feature_service_version,
                format: v1::FeaturesFormat::Arrow.into(),
                ..Default::default()
            };
            let read = self.client.store.get_features(read).await.expect("a read").into_inner().selections.remove(0);
            assert_eq!(read.failures, []);
            *values = integers(&arrow_batches(&read.arrow).expect("Arrow"), "value");
        }
        values
    }

    /// The rows of a training set with the records of [`Self::read`] at each cut-off.
    async fn training_set(&mut self, cut_offs: &[u64], only_written_by_cut_off: bool) -> Vec<Values> {
        let wait = v1::WaitForOfflineRequest::default();
        assert!(self.client.query.wait_for_offline(wait).await.expect("a wait").into_inner().caught_up);
        let rows: Vec<_> =
            cut_offs.iter().flat_map(|cut_off| (0..=RECORDS).map(move |record| (record, *cut_off))).collect();
        let labels = ipc(vec![
            ("id", Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.0)))),
            ("cut_off", Arc::new(StringArray::from_iter_values(rows.iter().map(|row| text(row.1))))),
        ]);
        let mut joined = vec![Values::default(); cut_offs.len()];
        for index in 0..LOOK_BACKS.len() {
            let options = v1::TrainingSetOptions {
                cut_off_column: "cut_off".into(),
                only_written_by_cut_off,
                feature_service: self.name.clone(),
                feature_service_version: index as u32 + 1,
                ..Default::default()
            };
            let parts = [training_set_request::Part::Options(options), training_set_request::Part::Ipc(labels.clone())];
            let messages = tokio_stream::iter(parts.map(|part| v1::TrainingSetRequest { part: Some(part) }));
            let response = self.client.query.training_set(messages).await;
            let values = integers(&self.client.batches(response).await.expect("a training set"), "value");
            joined
                .iter_mut()
                .zip(values.chunks(RECORDS as usize + 1))
                .for_each(|(at, values)| at[index] = values.into());
        }
        joined
    }

    /// What a query for the latest row finds at a cut-off, if it leaves out the puts that have expired.
    async fn latest_rows(&self, cut_off: u64) -> Vec<Option<i64>> {
        let sql = format!(
            "SELECT id, value FROM (SELECT *, row_number() OVER (PARTITION BY id \
               ORDER BY granary_event_time DESC, granary_event_nanos DESC, write_time DESC) AS n \
               FROM {} WHERE CAST(granary_event_time AS bigint) * 1000 + granary_event_nanos <= {cut_off}) \
             WHERE n = 1 AND NOT is_deleted AND id <= {RECORDS} \
               AND coalesce(CAST(granary_expires_at AS bigint) * 1000 + granary_event_nanos > {cut_off}, true)",
            self.name
        );
        let (rows, mut values) = (self.client.sql(&sql).await.expect("rows"), vec![None; RECORDS as usize + 1]);
        for (record, value) in integers(&rows, "id").into_iter().zip(integers(&rows, "value")) {
            values[record.expect("an identifier") as usize] = value;
        }
        values
    }

    /// Waits until the history has more markers of expiries than `known`, and returns their number.
    async fn wait_for_expiry(&self, known: i64) -> i64 {
        let sql = format!("SELECT count(*) AS n FROM \"{}$raw\" WHERE granary_operation = 'expire'", self.name);
        let began = Instant::now();
        loop {
            let markers = integers(&self.client.sql(&sql).await.expect("a count"), "n")[0].expect("a number");
            if markers > known {
                return markers;
            }
            assert!(began.elapsed() < Duration::from_secs(60), "no expired record was removed");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

/// One history, which begins at `start`.
struct Round {
    rng: StdRng,
    start: u64,
    next_value: i64,
    /// The events that the subject has accepted and that were not reverted, in the order of their arrival.
    good: Vec<Event>,
    /// The records of which the subject's online store has not seen every event.
    loaded: BTreeSet<i64>,
    /// The subject's own reads, with their times.
    served: Vec<(u64, Values)>,
}

impl Round {
    /// An event of the minutes up to `minute`. Times are few, so that they are often equal, or a nanosecond apart.
    fn event(&mut self, minute: u64) -> Event {
        let (rng, record) = (&mut self.rng, self.next_value * 7 % RECORDS);
        let delay = if rng.random_bool(0.5) { 0 } else { rng.random_range(0..=minute) };
        let time = self.start + (minute - delay) * MINUTE - rng.random_range(0..2);
        let kind = match rng.random_range(0..12) {
            0 => Kind::Delete(v1::DeletionMode::Soft),
            1 | 2 => Kind::Delete(v1::DeletionMode::Hard),
            _ => Kind::Put { ttl_minutes: *[None, None, Some(2), Some(30)].choose(rng).expect("not empty") },
        };
        self.next_value += rng.random_range(1..4);
        Event { record, time, kind, value: self.next_value, written: self.start + minute * MINUTE + 10 * SECOND }
    }

    /// Loads some rows of the last third of the records.
    async fn load(&mut self, subject: &mut Store, minute: u64) -> Vec<Event> {
        let row = |event: Event| Event { kind: Kind::Load, record: RECORDS - 1 - event.record / 3, ..event };
        let rows: Vec<Event> = (0..12).map(|_| row(self.event(minute))).collect();
        self.loaded.extend(rows.iter().map(|row| row.record));
        subject.load(&rows).await;
        rows
    }

    /// Writes the events of a minute at its second 10. Now and then bad events follow at second 20.
    async fn write_minute(&mut self, subject: &mut Store, minute: u64, has_bad_events: bool) {
        subject.move_clock(self.start + minute * MINUTE + 10 * SECOND);
        for _ in 0..6 {
            let event = self.event(minute);
            if subject.write(event).await {
                self.good.push(event);
            }
        }
        if minute % 13 == 5 {
            subject.move_clock(self.start + minute * MINUTE + 15 * SECOND);
            let rows = self.load(subject, minute).await;
            self.good.extend(rows);
        }
        if has_bad_events {
            subject.move_clock(self.start + minute * MINUTE + 20 * SECOND);
            for _ in 0..16 {
                subject.write(self.event(minute)).await;
            }
            subject.move_clock(self.start + minute * MINUTE + 25 * SECOND);
            self.load(subject, minute).await;
        }
    }

    /// Gives the subject its history. Bad events are reverted some minutes later, when others have followed them.
    async fn run(&mut self, subject: &mut Store) {
        let mut markers = 0;
        for minute in 0..MINUTES {
            let now = self.start + minute * MINUTE;
            self.write_minute(subject, minute, minute % 12 == 8).await;
            if minute % 12 == 0 && minute > 0 {
                subject.move_clock(now + 30 * SECOND);
                subject.revert(now - 4 * MINUTE + 20 * SECOND, now - 4 * MINUTE + 30 * SECOND).await;
            }
            if minute % 15 == 14 {
                // These have expired on arrival, so the scan is sure to find something.
                let kind = Kind::Put { ttl_minutes: Some(1) };
                for record in 100 * minute.cast_signed()..100 * minute.cast_signed() + 30 {
                    subject.write(Event { record, time: self.start, kind, value: 0, written: now }).await;
                }
                markers = subject.wait_for_expiry(markers).await;
            }
            subject.move_clock(now + 50 * SECOND);
            self.served.push((now + 50 * SECOND, subject.read().await));
        }
    }

    /// The good events, each with whether it is a put or a soft delete that has arrived after a newer hard delete.
    fn after_hard_deletes(&self) -> impl Iterator<Item = (&Event, bool)> {
        self.good.iter().enumerate().map(|(index, event)| {
            let is_online = matches!(event.kind, Kind::Put { .. } | Kind::Delete(v1::DeletionMode::Soft));
            (event, is_online && hard_deletes(&self.good[..index], event.record).any(|time| time > event.time))
        })
    }

    /// Gives the oracle the good events at their event times, but those after a hard delete at their writes, unless a later
    /// one has removed them by then. Reads it at each cut-off.
    async fn replay(&self, oracle: &mut Store, cut_offs: &[u64]) -> Vec<Values> {
        let replayed = |(index, (event, is_after)): (usize, (&Event, bool))| {
            let removes = |time| (event.time..=event.written).contains(&time);
            match is_after {
                true => (!hard_deletes(&self.good[index..], event.record).any(removes)).then_some(*event),
                false => Some(Event { written: event.time, ..*event }),
            }
        };
        let mut events: Vec<_> = self.after_hard_deletes().enumerate().filter_map(replayed).collect();
        events.sort_by_key(|event| event.written);
        let (mut events, mut served) = (events.into_iter().peekable(), Vec::new());
        for cut_off in cut_offs {
            while let Some(event) = events.next_if(|event| event.written <= *cut_off) {
                oracle.move_clock(event.written);
                let kind = if event.kind == Kind::Load { Kind::Put { ttl_minutes: None } } else { event.kind };
                assert!(oracle.write(Event { kind, ..event }).await);
            }
            oracle.move_clock(*cut_off);
            served.push(oracle.read().await);
        }
        served
    }

    fn assert_equal(&self, what: &str, cut_off: u64, joined: &Values, served: &Values, counts: impl Fn(i64) -> bool) {
        for (look_back, (joined, served)) in LOOK_BACKS.iter().zip(joined.iter().zip(served)) {
            assert_eq!((joined.len(), served.len()), (RECORDS as usize + 1, RECORDS as usize + 1));
            for (record, (joined, served)) in (0..).zip(joined.iter().zip(served)).filter(|(record, _)| counts(*record))
            {
                let events = self.good.iter().filter(|event| event.record == record);
                let events = || events.map(|event| (text(event.time), event.kind, event.value)).collect::<Vec<_>>();
                assert_eq!(
                    joined,
                    served,
                    "{what}: record {record} at {}, look-back {look_back}: {:?}",
                    text(cut_off),
                    events()
                );
            }
        }
    }
}

/// The event times of the hard deletes of a record.
fn hard_deletes(events: &[Event], record: i64) -> impl Iterator<Item = u64> {
    let is_hard = move |it: &&Event| it.kind == Kind::Delete(v1::DeletionMode::Hard) && it.record == record;
    events.iter().filter(is_hard).map(|it| it.time)
}

fn from_environment(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_training_set_has_what_the_online_store_serves() {
    let first_seed = from_environment("GRANARY_SEED").unwrap_or_else(rand::random);
    let mut start = Runtime::system().now_nanos() / MINUTE * MINUTE;
    let (mut subject, mut oracle) = tokio::join!(Store::start(start - MINUTE), Store::start(start - MINUTE));
    for number in 0..from_environment("GRANARY_ROUNDS").unwrap_or(1) {
        let seed = first_seed.wrapping_add(number);
        println!("GRANARY_SEED={seed}");
        tokio::join!(subject.create(format!("round{number}"), true), oracle.create(format!("round{number}"), false));
        let (rng, good, loaded, served) = (StdRng::seed_from_u64(seed), Vec::new(), BTreeSet::new(), Vec::new());
        let mut round = Round { rng, start, next_value: 1, good, loaded, served };
        round.run(&mut subject).await;

        // Events, expiries and look-backs all end at a whole minute or a nanosecond before.
        let minutes = (0..2 * MINUTES).map(|minute| start + minute * MINUTE);
        let cut_offs: Vec<u64> = minutes.flat_map(|minute| [minute - 1, minute, minute + 1]).collect();
        let (joined, served) =
            tokio::join!(subject.training_set(&cut_offs, false), round.replay(&mut oracle, &cut_offs));
        assert!(served.iter().flatten().flatten().flatten().count() > 1_000, "few reads have found a record");
        for (cut_off, (joined, served)) in cut_offs.iter().zip(joined.iter().zip(&served)) {
            round.assert_equal("against the oracle", *cut_off, joined, served, |_| true);
        }
        for (cut_off, served) in cut_offs.iter().zip(&served).step_by(23) {
            let rows = [subject.latest_rows(*cut_off).await, served[1].clone()];
            round.assert_equal("SQL", *cut_off, &rows, served, |it| {
                round.after_hard_deletes().all(|(event, is_after)| !is_after || event.record != it)
            });
        }

        let times: Vec<u64> = round.served.iter().map(|(time, _)| *time).collect();
        for (joined, (time, served)) in subject.training_set(&times, true).await.iter().zip(&round.served) {
            round.assert_equal("known then", *time, joined, served, |record| !round.loaded.contains(&record));
        }
        start += 3 * MINUTES * MINUTE;
    }
    tokio::join!(subject.cluster.stop(), oracle.cluster.stop());
}
