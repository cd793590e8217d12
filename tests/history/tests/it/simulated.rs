//! Simulates a system that is correct by construction. The checkers must find no violation in its histories.

use std::collections::{BTreeMap, BTreeSet};

use granary_history::model::{
    Ack, Call, Change, EventKind, Fault, FaultPhase, Installed, Key, Level, Mark, Outcome, Process, ReadCall,
    ReadResult, ReplicaState, TableOffset, TableRow, WriteCall,
};
use granary_history::{History, Promises, check};

use crate::recording::{STEP_NS, TestRng, empty};

const GROUPS: [&str; 2] = ["users", "items"];
const CLIENTS: usize = 8;
const REPLICAS: usize = 3;
/// No replica lags by more steps than this.
const LAG_STEPS: u64 = 6;
/// The smallest bound that reads at bounded staleness ask for.
pub(crate) const STALENESS_MS: u64 = LAG_STEPS * STEP_NS / 1_000_000;
/// Prefix of the records that are hard-deleted. Each of them is written by one client only.
pub(crate) const HARD_DELETE_PREFIX: &str = "reset-";

/// A client's call in flight.
struct PendingCall {
    call: Call,
    effect_at: u64,
    end_at: u64,
    loses_response: bool,
    outcome: Option<Outcome>,
}

struct Client {
    process: u64,
    pending: Option<PendingCall>,
    /// A write with an unknown outcome that the client may retry.
    retry: Option<WriteCall>,
    /// Length of the log that the client's session covers.
    session: usize,
}

type State = BTreeMap<Key, (i64, Option<String>)>;

/// The system and its clients.
struct System {
    rng: TestRng,
    history: History,
    step: u64,
    clients: Vec<Client>,
    next_process: u64,
    next_write: u64,
    /// Accepted writes with the step in which they were accepted.
    log: Vec<(u64, WriteCall)>,
    ids: BTreeSet<String>,
    leader: State,
    replicas: Vec<(usize, State)>,
}

/// Applies a write; `false` if it is rejected.
fn apply(state: &mut State, write: &WriteCall) -> bool {
    let current = state.get(&write.key);
    let is_older = current.is_some_and(|(event_time, _)| *event_time > write.event_time);
    let is_live = current.is_some_and(|(_, value)| value.is_some());
    match &write.change {
        Change::Update { .. } if is_older || !is_live => return false,
        Change::Patch { .. } if !is_live => return false,
        Change::HardDelete if is_older && is_live => return false,
        Change::HardDelete => drop(state.remove(&write.key)),
        _ if is_older => {}
        Change::Put { value } | Change::Update { value } | Change::Patch { value } => {
            drop(state.insert(write.key.clone(), (write.event_time, Some(value.clone()))))
        }
        Change::SoftDelete | Change::ExpiredPut { .. } => {
            drop(state.insert(write.key.clone(), (write.event_time, None)))
        }
    }
    true
}

fn read(state: &State, key: &Key) -> ReadResult {
    match state.get(key) {
        Some((event_time, Some(value))) => ReadResult::Value { value: value.clone(), event_time: Some(*event_time) },
        Some((_, None)) | None => ReadResult::Absent,
    }
}

/// Runs the system under load, then lets it recover and reads everything.
pub(crate) fn run(seed: u64, steps: u64) -> History {
    let client = |process| Client { process, pending: None, retry: None, session: 0 };
    let mut system = System {
        rng: TestRng(seed),
        history: empty(seed),
        step: 0,
        clients: (0..CLIENTS as u64).map(client).collect(),
        next_process: CLIENTS as u64,
        next_write: 0,
        log: Vec::new(),
        ids: BTreeSet::new(),
        leader: State::new(),
        replicas: vec![(0, State::new()); REPLICAS],
    };
    while system.step < steps {
        system.run_step(true);
    }
    while system.clients.iter().any(|client| client.pending.is_some()) {
        system.run_step(false);
    }
    system.end();
    system.history
}

impl System {
    fn record(&mut self, kind: EventKind) {
        self.history.push(self.step * STEP_NS, kind);
    }

    fn run_step(&mut self, may_begin: bool) {
        self.step += 1;
        for client in 0..CLIENTS {
            self.apply_effect(client);
        }
        self.catch_up();
        for client in 0..CLIENTS {
            self.end_call(client);
            if may_begin && self.clients[client].pending.is_none() && self.rng.percent(60) {
                self.begin_call(client);
            }
        }
        if self.rng.percent(2) {
            let fault = Fault {
                name: "kill".to_owned(),
                targets: vec!["node-1".to_owned()],
                phase: FaultPhase::Once,
                installed: Installed::Yes,
                evidence: "the process ended by SIGKILL".to_owned(),
            };
            self.record(EventKind::Fault(fault));
            self.record_replica_states();
        }
    }

    fn begin_call(&mut self, client: usize) {
        let call = match self.clients[client].retry.take() {
            Some(write) => Call::Write(write),
            None if self.rng.percent(50) => Call::Write(self.random_write(client)),
            None => Call::Read(self.random_read()),
        };
        let process = Process(self.clients[client].process);
        self.record(EventKind::Invoke { process, call: call.clone(), session: Some(client as u64) });
        let effect_at = self.step + 1 + self.rng.below(4);
        let end_at = effect_at + 1 + self.rng.below(4);
        let loses_response = self.rng.percent(8);
        self.clients[client].pending = Some(PendingCall { call, effect_at, end_at, loses_response, outcome: None });
    }

    fn random_write(&mut self, client: usize) -> WriteCall {
        self.next_write += 1;
        let id = self.next_write;
        let mut key = self.random_key();
        let kind = self.rng.below(10);
        if self.rng.percent(20) {
            key.key = format!("{HARD_DELETE_PREFIX}{client}");
        }
        let change = match kind {
            0 => Change::SoftDelete,
            1..=3 if key.key.starts_with(HARD_DELETE_PREFIX) => Change::HardDelete,
            8 | 9 if key.group == GROUPS[1] && !key.key.starts_with(HARD_DELETE_PREFIX) => {
                Change::Patch { value: format!("v{id}") }
            }
            8 | 9 => Change::Update { value: format!("v{id}") },
            _ => Change::Put { value: format!("v{id}") },
        };
        // Puts sometimes have equal event times; deletes never share theirs.
        let event_time = match change {
            Change::Put { .. } | Change::Update { .. } | Change::Patch { .. } => {
                (id / 4 * 8 + self.rng.below(12) * 4) as i64
            }
            Change::SoftDelete | Change::HardDelete | Change::ExpiredPut { .. } => (id * 8 + 1) as i64,
        };
        WriteCall { key, change, event_time, write_id: format!("w{id}") }
    }

    fn random_key(&mut self) -> Key {
        let group = *self.rng.pick(&GROUPS);
        Key::new(group, format!("k{}", self.rng.below(4)))
    }

    fn random_read(&mut self) -> ReadCall {
        let level = *self.rng.pick(&[
            Level::Linearizable,
            Level::Linearizable,
            Level::Session,
            Level::BoundedStaleness { max_staleness_ms: STALENESS_MS },
            Level::Eventual,
        ]);
        let Key { group, key } = self.random_key();
        let batch = self.rng.percent(30);
        let keys = if batch {
            vec![key, format!("{HARD_DELETE_PREFIX}{}", self.rng.below(CLIENTS as u64))]
        } else {
            vec![key]
        };
        ReadCall { group, keys, batch, level }
    }

    fn apply_effect(&mut self, client: usize) {
        let Some(pending) = self.clients[client].pending.as_ref().filter(|call| call.effect_at == self.step) else {
            return;
        };
        let call = pending.call.clone();
        let outcome = match &call {
            // The request was lost before it arrived.
            Call::Write(_) if pending.loses_response && self.rng.percent(50) => return,
            Call::Write(write) => self.write(write),
            Call::Read(read) => self.read(client, read),
        };
        if let Some(pending) = &mut self.clients[client].pending {
            pending.outcome = Some(outcome);
        }
    }

    fn write(&mut self, write: &WriteCall) -> Outcome {
        let is_retry = self.ids.contains(&write.write_id);
        let mut became_online = false;
        if !is_retry {
            if !apply(&mut self.leader, write) {
                return Outcome::Failed { error: "stale".to_owned() };
            }
            self.ids.insert(write.write_id.clone());
            self.log.push((self.step, write.clone()));
            let current = self.leader.get(&write.key);
            became_online = current.is_some_and(|(event_time, value)| {
                let own = matches!(&write.change, Change::Put { value: own } if Some(own) == value.as_ref());
                own && *event_time == write.event_time
            });
        }
        let log_index = Some(self.log.len() as u64);
        Outcome::Written(Ack { shard: Some(1), log_index, stamp: None, became_online: Some(became_online) })
    }

    fn read(&mut self, client: usize, call: &ReadCall) -> Outcome {
        let replica = self.rng.below(REPLICAS as u64) as usize;
        let (applied, state) = &self.replicas[replica];
        let state = match call.level {
            Level::Linearizable => &self.leader,
            Level::Session if *applied < self.clients[client].session => &self.leader,
            _ => state,
        };
        let seen = call.keys.iter().map(|key| read(state, &Key::new(call.group.clone(), key.clone())));
        Outcome::Read(seen.collect())
    }

    fn end_call(&mut self, client: usize) {
        let end = self.clients[client].pending.take_if(|call| call.end_at == self.step);
        let Some(PendingCall { call, loses_response, outcome, .. }) = end else { return };
        let process = Process(self.clients[client].process);
        let outcome = match outcome.filter(|_| !loses_response) {
            Some(outcome) => outcome,
            None => Outcome::Unknown { error: "timeout".to_owned() },
        };
        match (&outcome, call) {
            (Outcome::Written(_), _) => self.clients[client].session = self.log.len(),
            (Outcome::Unknown { .. }, call) => {
                self.clients[client].process = self.next_process;
                self.next_process += 1;
                if let Call::Write(write) = call
                    && self.rng.percent(50)
                {
                    self.clients[client].retry = Some(write);
                }
            }
            _ => {}
        }
        self.record(EventKind::Return { process, outcome, node: None });
    }

    fn catch_up(&mut self) {
        let due = self.log.partition_point(|(accepted, _)| accepted + LAG_STEPS <= self.step + 1);
        for (applied, state) in &mut self.replicas {
            let ahead = (self.log.len() - *applied) as u64;
            let target = due.max(*applied + self.rng.below(ahead + 1) as usize);
            for (_, write) in &self.log[*applied..target] {
                apply(state, write);
            }
            *applied = target;
        }
    }

    fn record_replica_states(&mut self) {
        for (replica, (applied, state)) in self.replicas.clone().into_iter().enumerate() {
            let state = ReplicaState {
                node: format!("node-{replica}"),
                shard: 1,
                replica: replica as u64,
                applied_index: applied as u64,
                state_hash: format!("{state:?}"),
            };
            self.record(EventKind::ReplicaState(state));
        }
    }

    /// The value of the put or delete that precedes a patch by event time, whenever it was written.
    fn value_before(&self, patch: &WriteCall, sequence: u64) -> Option<String> {
        let writes = (1..).zip(&self.log).map(|(sequence, (_, write))| ((write.event_time, sequence), write));
        let whole = writes.filter(|(_, it)| it.key == patch.key && !matches!(it.change, Change::Patch { .. }));
        let before = whole.filter(|(version, _)| *version < (patch.event_time, sequence));
        before.max_by_key(|(version, _)| *version)?.1.change.value().cloned()
    }

    fn end(&mut self) {
        self.record(EventKind::Mark(Mark::Healed));
        self.step += LAG_STEPS;
        self.catch_up();
        self.record_replica_states();
        self.record(EventKind::Mark(Mark::Final));
        let keys: BTreeSet<Key> = self.log.iter().map(|(_, write)| write.key.clone()).collect();
        for key in keys {
            for level in [Level::Linearizable, Level::Session, Level::Eventual] {
                self.step += 1;
                let process = Process(self.next_process);
                let read_call = ReadCall { group: key.group.clone(), keys: vec![key.key.clone()], batch: false, level };
                self.record(EventKind::Invoke { process, call: Call::Read(read_call), session: None });
                let outcome = Outcome::Read(vec![read(&self.leader, &key)]);
                self.record(EventKind::Return { process, outcome, node: None });
            }
        }
        self.record(EventKind::Mark(Mark::OfflineComplete));
        // For each record its current event time and the feature that updates keep.
        let mut current: BTreeMap<Key, (i64, Option<String>)> = BTreeMap::new();
        for (sequence, (_, write)) in (1..).zip(self.log.clone()) {
            let value = write.change.value().cloned();
            let (base, is_stale) = (current.get(&write.key), |at: &i64| *at > write.event_time);
            let kept = match (&write.change, base) {
                (Change::Update { .. }, Some((_, kept))) => kept.clone(),
                (Change::Patch { .. }, _) => self.value_before(&write, sequence),
                _ => value.clone(),
            };
            if write.change == Change::HardDelete {
                current.remove(&write.key);
            } else if !base.is_some_and(|(at, _)| is_stale(at)) {
                current.insert(write.key.clone(), (write.event_time, kept.clone()));
            }
            let WriteCall { key, event_time, write_id, .. } = write;
            let stream = "s1".to_owned();
            self.record(EventKind::TableRow(TableRow { key, write_id, value, kept, event_time, stream, sequence }));
        }
        for group in GROUPS {
            let sequence = self.log.len() as u64;
            let offset = TableOffset { group: group.to_owned(), stream: "s1".to_owned(), sequence };
            self.record(EventKind::TableOffset(offset));
        }
    }
}

#[test]
fn correct_system_has_no_violations() {
    let (mut weakly_checked, mut unknown, mut updated) = (0, 0, 0);
    for seed in 0..60 {
        let history = run(seed, 400);
        let report = check(&history, Promises::default()).expect("a valid history");
        assert!(report.holds() && report.unchecked.is_empty(), "seed {seed}: {report}");
        let counts = report.counts;
        let enough = counts.acknowledged > 100 && counts.rows > 100 && counts.states_compared > 0;
        assert!(enough && counts.reads.iter().all(|reads| *reads > 10), "seed {seed}: {report}");
        weakly_checked += counts.weakly_checked;
        unknown += counts.unknown;
        updated += counts.updated;
    }
    assert!(updated > 100, "too few updates: {updated}");
    assert!(weakly_checked > 0 && unknown > 100, "too few unknown outcomes: {unknown}");
}

#[test]
fn long_histories_are_checked() {
    let history = run(1, 20_000);
    let report = check(&history, Promises::default()).expect("a valid history");
    assert!(report.holds(), "{report}");
    assert!(report.counts.acknowledged > 5_000, "{report}");
}
