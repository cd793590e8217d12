//! The data model of a history: calls, their outcomes, and everything else that was observed.

use std::fmt;

/// The identity of a record: its feature group and record identifier.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// The name of the feature group.
    pub group: String,
    /// The record identifier as text.
    pub key: String,
}

impl Key {
    /// The record `key` of `group`.
    pub fn new(group: impl Into<String>, key: impl Into<String>) -> Self {
        Self { group: group.into(), key: key.into() }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.group, self.key)
    }
}

/// One client, with at most one call in flight. After a call with an unknown outcome the client continues as a new
/// process, because the old call may still take effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Process(pub u64);

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "process {}", self.0)
    }
}

/// Describes the run that a history was recorded in.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Header {
    /// What recorded it, such as `sim` or `chaos`.
    pub harness: String,
    /// The seed that reproduces the faults and the load.
    pub seed: u64,
    /// The build that was tested.
    pub build: String,
}

/// What a write does to the record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Change {
    /// Replaces the record. No two puts of a key have the same value, so a read shows which put it saw.
    Put {
        /// The value.
        value: String,
    },
    /// Replaces the value of a record that exists and is not newer, and keeps the rest of it. A reader of the value
    /// cannot tell it from a put.
    Update {
        /// The value, unique among the values of the key.
        value: String,
    },
    /// Sets only the value of a record that exists. Unlike an update it may be late, and an older put still sets the rest.
    Patch {
        /// The value, unique among the values of the key.
        value: String,
    },
    /// A put that had already expired when it was made: it always reads as absent, and the store removes the record
    /// when it finds it.
    ExpiredPut {
        /// The value, which appears only in the offline table.
        value: String,
        /// Time to live, counted from the event time and in the same unit.
        ttl: i64,
    },
    /// Writes a version that reads as absent.
    SoftDelete,
    /// Removes the record and its event time.
    HardDelete,
}

impl Change {
    /// The value that is written; `None` for deletes.
    pub fn value(&self) -> Option<&String> {
        match self {
            Self::Put { value } | Self::Update { value } | Self::Patch { value } | Self::ExpiredPut { value, .. } => {
                Some(value)
            }
            Self::SoftDelete | Self::HardDelete => None,
        }
    }
}

/// The request of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteCall {
    /// The record.
    pub key: Key,
    /// What it does to the record.
    pub change: Change,
    /// The event time, in any unit: only the order matters.
    pub event_time: i64,
    /// Identifies the write: the same for all its attempts, and different from that of every other write.
    pub write_id: String,
}

/// The consistency level of a read: what it must at least see.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Level {
    /// Every write acknowledged before the read began.
    Linearizable,
    /// The writes acknowledged earlier in the same session.
    Session,
    /// Everything acknowledged at least `max_staleness_ms` before the read began.
    BoundedStaleness {
        /// The bound, in milliseconds.
        max_staleness_ms: u64,
    },
    /// Whatever a replica has.
    Eventual,
}

/// The request of a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadCall {
    /// The feature group.
    pub group: String,
    /// The record identifiers; a batch can have several.
    pub keys: Vec<String>,
    /// Whether it was sent as a batch. Each key of a batch counts as a separate read: a batch is not a snapshot.
    pub batch: bool,
    /// The consistency level.
    pub level: Level,
}

/// A client's call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    /// A put, an update or a delete.
    Write(WriteCall),
    /// A get or a batch get.
    Read(ReadCall),
}

/// Details in a write's acknowledgement. Each of them may be unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Ack {
    /// The shard that applied it.
    pub shard: Option<u32>,
    /// The index of its Raft entry, or, if this was a retry, of the later entry that recognised it as one.
    pub log_index: Option<u64>,
    /// The write stamp.
    pub stamp: Option<u64>,
    /// `Some(true)`: the write became the online value when it was applied. `Some(false)` says nothing, because a retry
    /// is always answered with `false`.
    pub became_online: Option<bool>,
}

/// What a read returned for one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadResult {
    /// The record was found.
    Value {
        /// The value.
        value: String,
        /// The event time returned with it, if any.
        event_time: Option<i64>,
    },
    /// There was no record.
    Absent,
    /// This key could not be read, although other keys of the batch could.
    Error,
}

/// How a call ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The write was acknowledged.
    Written(Ack),
    /// The results of a read, in the order of its keys.
    Read(Vec<ReadResult>),
    /// The call certainly had no effect.
    Failed {
        /// The error message.
        error: String,
    },
    /// The call may have taken effect, or may still do so.
    Unknown {
        /// The error message.
        error: String,
    },
}

/// Whether a fault was really in force, judged by evidence and not by intention.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Installed {
    /// It was observed to be in force.
    Yes,
    /// It was observed not to be: what follows is a run without the fault.
    No,
    /// There is no evidence either way.
    Unclear,
}

/// Whether an event begins or ends a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultPhase {
    /// The fault begins.
    Begin,
    /// The fault ends.
    End,
    /// The fault has no duration, like a kill.
    Once,
}

/// A fault that was injected into the system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// The kind of fault, such as `kill` or `cut`.
    pub name: String,
    /// What it affects.
    pub targets: Vec<String>,
    /// Whether this event begins it, ends it, or is all of it.
    pub phase: FaultPhase,
    /// Whether it was really in force.
    pub installed: Installed,
    /// The evidence for `installed`.
    pub evidence: String,
}

/// A replica's state hash at an applied index (RG-2).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaState {
    /// The node that reported it.
    pub node: String,
    /// The shard.
    pub shard: u32,
    /// The replica.
    pub replica: u64,
    /// The applied index that the hash belongs to.
    pub applied_index: u64,
    /// The hash over the replica's rows.
    pub state_hash: String,
}

/// A row of an offline table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableRow {
    /// The record.
    pub key: Key,
    /// The id of the write that produced it.
    pub write_id: String,
    /// The value; `None` for a delete.
    pub value: Option<String>,
    /// The record's other feature. A put sets it to the same text as the value, and updates leave it alone. `None`
    /// where it is not recorded.
    pub kept: Option<String>,
    /// The event time.
    pub event_time: i64,
    /// The stream of the change log.
    pub stream: String,
    /// The event's sequence number in its stream.
    pub sequence: u64,
}

/// How far a table has consumed a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableOffset {
    /// The feature group.
    pub group: String,
    /// The stream of the change log.
    pub stream: String,
    /// The last committed sequence number.
    pub sequence: u64,
}

/// A point in the run that the checkers use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mark {
    /// All faults have ended and the system has recovered.
    Healed,
    /// No write begins after this point, and no client has one in flight. Reads after it are final.
    Final,
    /// The offline tables have caught up and were read completely: the rows and offsets that follow are all there are.
    OfflineComplete,
}

/// What happened in an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EventKind {
    /// A client begins a call.
    Invoke {
        /// The client's process.
        process: Process,
        /// The call.
        call: Call,
        /// The client session: a read at session level must see the writes acknowledged in its session.
        session: Option<u64>,
    },
    /// A client's call ends.
    Return {
        /// The process, whose only call in flight this ends.
        process: Process,
        /// The outcome.
        outcome: Outcome,
        /// The node that answered, if known.
        node: Option<String>,
    },
    /// A fault began or ended.
    Fault(Fault),
    /// A replica's state was observed.
    ReplicaState(ReplicaState),
    /// A row was read from an offline table.
    TableRow(TableRow),
    /// An offset was read from an offline table.
    TableOffset(TableOffset),
    /// The run reached a point that checkers use.
    Mark(Mark),
}

/// One event, which is one line of the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The position in the history, counted from 0. The order of positions is the order in real time.
    pub i: u64,
    /// Nanoseconds since the run began, by the monotonic clock of one host or of the simulation. Never decreases.
    pub t_ns: u64,
    /// What happened.
    pub kind: EventKind,
}

/// All events of one run, in order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct History {
    /// Describes the run.
    pub header: Header,
    /// The events, at positions 0, 1, 2 and so on.
    pub events: Vec<Event>,
}

impl History {
    /// An empty history.
    pub fn new(header: Header) -> Self {
        Self { header, events: Vec::new() }
    }

    /// Appends an event and returns its position.
    ///
    /// # Panics
    /// When `t_ns` is before the time of the last event.
    pub fn push(&mut self, t_ns: u64, kind: EventKind) -> u64 {
        assert!(self.events.last().is_none_or(|last| last.t_ns <= t_ns), "time goes back");
        let i = self.events.len() as u64;
        self.events.push(Event { i, t_ns, kind });
        i
    }
}
