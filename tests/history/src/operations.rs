//! The operations in a history: calls are paired with their ends, attempts at one write are joined, and batches are
//! split into single reads.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::model::{
    Ack, Call, Change, Event, EventKind, History, Key, Level, Mark, Outcome, Process, ReadResult, WriteCall,
};

/// A position in a history. Operations are ordered by `i`; `t_ns` only measures durations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The position of the event.
    pub i: u64,
    /// The time of the event, in nanoseconds.
    pub t_ns: u64,
}

impl Position {
    fn of(event: &Event) -> Self {
        Self { i: event.i, t_ns: event.t_ns }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let micros = self.t_ns / 1_000;
        write!(f, "{}.{:03} ms, line i={}", micros / 1_000, micros % 1_000, self.i)
    }
}

/// One write, with all its attempts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// The request.
    pub call: WriteCall,
    /// The process that made the first attempt.
    pub process: Process,
    /// When the first attempt began that may have had an effect.
    pub invoked: Position,
    /// When the first acknowledgement arrived, and what it said. `None` if the outcome is unknown.
    pub acked: Option<(Position, Ack)>,
    /// The session of the acknowledged attempt, or of the first one.
    pub session: Option<u64>,
}

/// One read of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Read {
    /// The record.
    pub key: Key,
    /// The process that read it.
    pub process: Process,
    /// When the read began.
    pub invoked: Position,
    /// When the response arrived.
    pub returned: Position,
    /// The consistency level.
    pub level: Level,
    /// The session, if any.
    pub session: Option<u64>,
    /// The result; never [`ReadResult::Error`].
    pub seen: ReadResult,
    /// The node that answered, if known.
    pub node: Option<String>,
}

/// All operations on one key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyOperations {
    /// Writes that were or may have been applied, ordered by when they began.
    pub writes: Vec<Write>,
    /// Writes that certainly had no effect.
    pub failed: Vec<WriteCall>,
    /// Completed reads, ordered by when they began.
    pub reads: Vec<Read>,
}

/// All operations in a history.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Operations {
    /// The operations on each key.
    pub keys: BTreeMap<Key, KeyOperations>,
    /// The position of each mark.
    pub marks: BTreeMap<Mark, Position>,
}

/// The history breaks the recording rules, so nothing can be concluded about the system.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the history is not valid at i={i}: {problem}")]
pub struct InvalidHistory {
    /// The position of the offending event.
    pub i: u64,
    /// What is wrong.
    pub problem: String,
}

/// One attempt at a write.
struct Attempt {
    call: WriteCall,
    process: Process,
    session: Option<u64>,
    invoked: Position,
    end: AttemptResult,
}

enum AttemptResult {
    Acked(Position, Ack),
    Failed,
    Unknown,
}

impl Operations {
    /// Extracts the operations of a history.
    ///
    /// # Errors
    /// When a process has two calls in flight, continues after an unknown outcome, or ends a call that it did not
    /// begin; when a response does not match its call; when two writes share a write id or, on one key, a value; when a
    /// write begins after [`Mark::Final`].
    pub fn of(history: &History) -> Result<Self, InvalidHistory> {
        let mut pairing = CallPairing::default();
        for event in &history.events {
            pairing.add(event)?;
        }
        pairing.finish()
    }
}

/// A call in flight: when it began, the call, and its session.
type PendingCall<'a> = (Position, &'a Call, Option<u64>);

#[derive(Default)]
struct CallPairing<'a> {
    processes: BTreeMap<Process, Option<PendingCall<'a>>>,
    /// Processes whose last call had an unknown outcome.
    retired: BTreeSet<Process>,
    attempts: BTreeMap<&'a str, Vec<Attempt>>,
    reads: BTreeMap<Key, Vec<Read>>,
    marks: BTreeMap<Mark, Position>,
}

fn invalid<T>(i: u64, problem: impl Into<String>) -> Result<T, InvalidHistory> {
    Err(InvalidHistory { i, problem: problem.into() })
}

impl<'a> CallPairing<'a> {
    fn add(&mut self, event: &'a Event) -> Result<(), InvalidHistory> {
        let at = Position::of(event);
        match &event.kind {
            EventKind::Invoke { process, call, session } => {
                if self.retired.contains(process) {
                    return invalid(event.i, format!("{process} continues after a call with an unknown outcome"));
                }
                if matches!(call, Call::Write(_)) && self.marks.contains_key(&Mark::Final) {
                    return invalid(event.i, format!("{process} writes after the final mark"));
                }
                let in_flight = self.processes.entry(*process).or_default();
                if in_flight.replace((at, call, *session)).is_some() {
                    return invalid(event.i, format!("{process} has two calls in flight"));
                }
                Ok(())
            }
            EventKind::Return { process, outcome, node } => {
                let Some((invoked, call, session)) = self.processes.get_mut(process).and_then(Option::take) else {
                    return invalid(event.i, format!("{process} ends a call that it did not begin"));
                };
                if matches!(outcome, Outcome::Unknown { .. }) {
                    self.retired.insert(*process);
                }
                match call {
                    Call::Write(call) => {
                        let end = match outcome {
                            Outcome::Written(ack) => AttemptResult::Acked(at, *ack),
                            Outcome::Failed { .. } => AttemptResult::Failed,
                            Outcome::Unknown { .. } => AttemptResult::Unknown,
                            Outcome::Read(_) => return invalid(event.i, "a write returned the outcome of a read"),
                        };
                        let attempt = Attempt { call: call.clone(), process: *process, session, invoked, end };
                        self.attempts.entry(&call.write_id).or_default().push(attempt);
                    }
                    Call::Read(call) => match outcome {
                        Outcome::Read(seen) if seen.len() == call.keys.len() => {
                            for (key, seen) in
                                call.keys.iter().zip(seen).filter(|(_, seen)| **seen != ReadResult::Error)
                            {
                                let key = Key { group: call.group.clone(), key: key.clone() };
                                let read = Read {
                                    key: key.clone(),
                                    process: *process,
                                    invoked,
                                    returned: at,
                                    level: call.level,
                                    session,
                                    seen: seen.clone(),
                                    node: node.clone(),
                                };
                                self.reads.entry(key).or_default().push(read);
                            }
                        }
                        Outcome::Read(_) => {
                            return invalid(event.i, "the number of results differs from the number of keys");
                        }
                        Outcome::Written(_) => return invalid(event.i, "a read returned the outcome of a write"),
                        Outcome::Failed { .. } | Outcome::Unknown { .. } => {}
                    },
                }
                Ok(())
            }
            EventKind::Mark(mark) => match self.marks.insert(*mark, at) {
                None => Ok(()),
                Some(_) => invalid(event.i, "the mark is set twice"),
            },
            EventKind::Fault(_) | EventKind::ReplicaState(_) | EventKind::TableRow(_) | EventKind::TableOffset(_) => {
                Ok(())
            }
        }
    }

    fn finish(mut self) -> Result<Operations, InvalidHistory> {
        // A call that never returned may have taken effect.
        for (process, in_flight) in std::mem::take(&mut self.processes) {
            if let Some((invoked, Call::Write(call), session)) = in_flight {
                let attempt = Attempt { call: call.clone(), process, session, invoked, end: AttemptResult::Unknown };
                self.attempts.entry(&call.write_id).or_default().push(attempt);
            }
        }
        let mut operations = Operations { keys: BTreeMap::new(), marks: self.marks };
        for (key, mut reads) in self.reads {
            reads.sort_by_key(|read| read.invoked);
            operations.keys.entry(key).or_default().reads = reads;
        }
        for attempts in self.attempts.into_values() {
            let key = operations.keys.entry(attempts[0].call.key.clone()).or_default();
            match join_attempts(attempts)? {
                Ok(write) => key.writes.push(write),
                Err(call) => key.failed.push(call),
            }
        }
        for operations in operations.keys.values_mut() {
            operations.writes.sort_by_key(|write| write.invoked);
            check_values_are_unique(&operations.writes)?;
        }
        Ok(operations)
    }
}

/// Joins all attempts at one write; `Err` when every one certainly failed.
fn join_attempts(mut attempts: Vec<Attempt>) -> Result<Result<Write, WriteCall>, InvalidHistory> {
    attempts.sort_by_key(|attempt| attempt.invoked);
    for attempt in &attempts[1..] {
        if attempt.call != attempts[0].call {
            return invalid(attempt.invoked.i, format!("write id {} is used twice", attempt.call.write_id));
        }
    }
    let acked = attempts.iter().filter_map(|attempt| match attempt.end {
        AttemptResult::Acked(at, ack) => Some((at, ack, attempt.session)),
        AttemptResult::Failed | AttemptResult::Unknown => None,
    });
    let acked = acked.min_by_key(|(at, _, _)| *at);
    let first = attempts.into_iter().reduce(|first, next| match first.end {
        AttemptResult::Failed => next,
        AttemptResult::Acked(..) | AttemptResult::Unknown => first,
    });
    let first = first.expect("a write id is listed with an attempt");
    Ok(match (first.end, acked) {
        (AttemptResult::Failed, _) => Err(first.call),
        (_, acked) => Ok(Write {
            call: first.call,
            process: first.process,
            invoked: first.invoked,
            session: acked.map_or(first.session, |(_, _, session)| session),
            acked: acked.map(|(at, ack, _)| (at, ack)),
        }),
    })
}

fn check_values_are_unique(writes: &[Write]) -> Result<(), InvalidHistory> {
    let mut values = BTreeSet::new();
    for write in writes {
        if let Some(value) = write.call.change.value()
            && !values.insert(value)
        {
            return invalid(write.invoked.i, format!("{} is put twice with the value {value}", write.call.key));
        }
    }
    Ok(())
}

impl Write {
    /// Describes the write for the evidence of a violation.
    pub fn describe(&self) -> String {
        let WriteCall { key, change, event_time, write_id } = &self.call;
        let what = match change {
            Change::Put { value } => format!("put {key} = {value}"),
            Change::Update { value } => format!("updated {key} to {value}"),
            Change::Patch { value } => format!("patched {key} to {value}"),
            Change::ExpiredPut { value, ttl } => format!("put {key} = {value}, expired after {ttl},"),
            Change::SoftDelete => format!("soft-deleted {key}"),
            Change::HardDelete => format!("hard-deleted {key}"),
        };
        let end = match &self.acked {
            Some((at, ack)) => format!("acknowledged at {at}{}", describe_ack(ack)),
            None => "outcome unknown".to_owned(),
        };
        let started = self.invoked;
        format!("{} {what} for event time {event_time} (write id {write_id}): began at {started}; {end}", self.process)
    }
}

fn describe_ack(ack: &Ack) -> String {
    let part = |name: &str, number: Option<u64>| number.map(|number| format!(", {name} {number}"));
    let parts = [part("shard", ack.shard.map(u64::from)), part("log index", ack.log_index), part("stamp", ack.stamp)];
    parts.into_iter().flatten().collect()
}

impl Read {
    /// Describes the read for the evidence of a violation.
    pub fn describe(&self) -> String {
        let Self { process, key, invoked, returned, .. } = self;
        let level = match self.level {
            Level::Linearizable => "linearizable".to_owned(),
            Level::Session => format!("session {}", self.session.map_or("-".to_owned(), |session| session.to_string())),
            Level::BoundedStaleness { max_staleness_ms } => format!("at most {max_staleness_ms} ms stale"),
            Level::Eventual => "eventual".to_owned(),
        };
        let saw = match &self.seen {
            ReadResult::Value { value, .. } => format!("saw {value}"),
            ReadResult::Absent => "saw no record".to_owned(),
            ReadResult::Error => "saw nothing".to_owned(),
        };
        let node = self.node.as_ref().map(|node| format!(" at {node}")).unwrap_or_default();
        format!("{process} read {key} ({level}){node} and {saw}: began at {invoked}; returned at {returned}")
    }
}
