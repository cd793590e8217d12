//! How far each member of a group had synced its Raft log, as its peers recorded it, and whether this replica may take
//! part in the group. The rules are those of [`crate::rollback_protection`].

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use granary_proto::internal as wire;
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use crate::log::LogStore;
use crate::rollback_protection::incarnation::{IncarnationHistory, LogProgress, RollbackDetected};

/// The last progress of this many incarnations of a replica is kept.
const INCARNATIONS_RECORDED: usize = 4;
/// Marks a refusal that is due to the sender's own log, so that the sender stops itself.
const SENDER_REFUSED: &str = "granary-replica-refused";

/// Whether the replica takes part in its group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Participation {
    /// Not yet, because the startup check is still running.
    Pending,
    Active,
    /// Not any more, for this reason. This is final.
    Refused(String),
}

/// The log progress of this replica, and what it has recorded about the others.
#[derive(Debug)]
pub(crate) struct PeerProgress {
    replica: u64,
    incarnations: IncarnationHistory,
    log: LogStore,
    /// By replica, then by the number of its incarnation.
    recorded: Mutex<BTreeMap<u64, BTreeMap<u64, LogProgress>>>,
    participation: watch::Sender<Participation>,
}

impl PeerProgress {
    pub(crate) fn new(replica: u64, incarnations: IncarnationHistory, log: LogStore) -> Arc<Self> {
        let participation = watch::channel(Participation::Pending).0;
        Arc::new(Self { replica, incarnations, log, recorded: Mutex::default(), participation })
    }

    pub(crate) fn participation(&self) -> watch::Receiver<Participation> {
        self.participation.subscribe()
    }

    /// Lets the replica take part, after it has passed the startup check.
    pub(crate) fn activate(&self) {
        self.participation.send_if_modified(|participation| {
            let is_pending = *participation == Participation::Pending;
            if is_pending {
                *participation = Participation::Active;
            }
            is_pending
        });
    }

    /// Keeps the replica out of its group from now on.
    pub(crate) fn refuse(&self, reason: String) {
        self.participation.send_if_modified(|participation| {
            let is_first = !matches!(participation, Participation::Refused(_));
            if is_first {
                tracing::error!(replica = self.replica, reason, "replica refuses to take part in its group");
                *participation = Participation::Refused(reason);
            }
            is_first
        });
    }

    pub(crate) fn refusal(&self) -> Option<String> {
        match &*self.participation.borrow() {
            Participation::Refused(reason) => Some(reason.clone()),
            _ => None,
        }
    }

    /// How far this replica has synced its log.
    pub(crate) fn own_progress(&self) -> wire::LogProgress {
        let current = self.incarnations.current();
        to_wire(LogProgress {
            incarnation: current.number,
            nonce: current.nonce,
            synced_position: self.log.synced_position(),
        })
    }

    /// What is recorded about `replica`, one report for each incarnation.
    pub(crate) fn recorded(&self, replica: u64) -> Vec<wire::LogProgress> {
        let recorded = self.recorded.lock();
        recorded.get(&replica).into_iter().flat_map(BTreeMap::values).copied().map(to_wire).collect()
    }

    /// The replicas about which something is recorded. During the startup check, each of them has sent a request or a
    /// response that agrees with this replica's log.
    pub(crate) fn contacts(&self) -> Vec<u64> {
        self.recorded.lock().keys().copied().collect()
    }

    /// A number that changes whenever something new is recorded.
    pub(crate) fn version(&self) -> u64 {
        let recorded = self.recorded.lock();
        recorded
            .values()
            .flat_map(BTreeMap::values)
            .map(|progress| progress.incarnation + progress.synced_position)
            .sum()
    }

    pub(crate) fn forget(&self, is_retired: impl Fn(u64) -> bool) {
        self.recorded.lock().retain(|replica, _| !is_retired(*replica));
    }

    /// What is recorded about all replicas except `receiver`, to be passed on to that one.
    pub(crate) fn gossip_for(&self, receiver: u64) -> Vec<wire::PeerLogProgress> {
        let recorded = self.recorded.lock();
        let others = recorded.iter().filter(|(replica, _)| **replica != receiver);
        let all = others.flat_map(|(replica, reports)| reports.values().map(|progress| (*replica, *progress)));
        all.map(|(replica, progress)| wire::PeerLogProgress { replica, progress: Some(to_wire(progress)) }).collect()
    }

    /// Compares what a peer has recorded about this replica with its log.
    ///
    /// # Errors
    /// If the log does not match: from then on the replica refuses to take part.
    pub(crate) fn check_own_log(&self, recorded: &[wire::LogProgress]) -> Result<(), Status> {
        for recorded in recorded.iter().filter_map(from_wire) {
            // Peers only record what was synced, and by now at least as much is synced.
            self.incarnations.check(recorded, self.log.synced_position()).map_err(|rollback| {
                self.refuse(rollback.to_string());
                Status::failed_precondition(format!("replica is refused: {rollback}"))
            })?;
        }
        Ok(())
    }

    /// Records what a replica reports about itself.
    ///
    /// # Errors
    /// If it contradicts an earlier report: the sender is not that replica, or no longer is.
    pub(crate) fn record(&self, replica: u64, reported: Option<&wire::LogProgress>) -> Result<(), RollbackDetected> {
        let Some(reported) = reported.and_then(from_wire) else { return Ok(()) };
        let mut recorded = self.recorded.lock();
        let reports = recorded.entry(replica).or_default();
        if reports.last_key_value().is_some_and(|(latest, _)| reported.incarnation < *latest) {
            return Err(RollbackDetected::Superseded);
        }
        // Positions never go back. An older copy is not recorded as the replica's newest incarnation, because the
        // original, which has everything, may come back after it.
        let earlier = reports.range(..reported.incarnation).map(|(_, progress)| progress.synced_position).max();
        match earlier.and_then(|position| position.checked_sub(reported.synced_position)) {
            Some(missing) if missing > 0 => Err(RollbackDetected::OlderCopy { missing }),
            _ => insert(reports, reported),
        }
    }

    /// Records what a leader passed on about the other followers.
    pub(crate) fn record_gossip(&self, peers: &[wire::PeerLogProgress]) {
        let mut recorded = self.recorded.lock();
        for peer in peers.iter().filter(|peer| peer.replica != self.replica) {
            let Some(progress) = peer.progress.as_ref().and_then(from_wire) else { continue };
            // If two reports contradict each other, the first is kept. The replica itself will receive both in time.
            let _ = insert(recorded.entry(peer.replica).or_default(), progress);
        }
    }

    /// Checks what the sender of a request reports about itself, and what it has recorded about this replica.
    ///
    /// # Errors
    /// `FailedPrecondition` when either contradicts what is known here.
    pub(crate) fn check_request(&self, header: &wire::PeerHeader) -> Result<(), Status> {
        if let Some(reason) = self.refusal() {
            return Err(Status::failed_precondition(format!("replica is refused: {reason}")));
        }
        self.check_own_log(&header.receiver_progress)?;
        self.record(header.from_replica, header.sender_progress.as_ref()).map_err(|rollback| {
            tracing::warn!(from = header.from_replica, %rollback, "refusing a request of a replica");
            sender_refused(&rollback)
        })
    }

    /// Whether the replica may send and answer requests.
    ///
    /// # Errors
    /// `Unavailable` while the startup check is running, `FailedPrecondition` after a refusal.
    pub(crate) fn check_active(&self) -> Result<(), Status> {
        match &*self.participation.borrow() {
            Participation::Active => Ok(()),
            Participation::Pending => Err(Status::unavailable("startup check of the replica is still running")),
            Participation::Refused(reason) => Err(Status::failed_precondition(format!("replica is refused: {reason}"))),
        }
    }

    /// Refuses to take part if a peer refused a request because of this replica's own log.
    pub(crate) fn stop_if_refused(&self, status: &Status) {
        if status.metadata().contains_key(SENDER_REFUSED) {
            self.refuse(status.message().to_owned());
        }
    }
}

fn insert(reports: &mut BTreeMap<u64, LogProgress>, reported: LogProgress) -> Result<(), RollbackDetected> {
    match reports.entry(reported.incarnation) {
        Entry::Occupied(known) if known.get().nonce != reported.nonce => {
            return Err(RollbackDetected::DuplicateProcess);
        }
        // Messages may be late, so a lower position of the same incarnation means nothing.
        Entry::Occupied(mut known) => {
            known.get_mut().synced_position = known.get().synced_position.max(reported.synced_position);
        }
        Entry::Vacant(unknown) => drop(unknown.insert(reported)),
    }
    if reports.len() > INCARNATIONS_RECORDED {
        reports.pop_first();
    }
    Ok(())
}

fn sender_refused(rollback: &RollbackDetected) -> Status {
    let mut status = Status::new(Code::FailedPrecondition, rollback.to_string());
    status.metadata_mut().insert(SENDER_REFUSED, MetadataValue::from_static("sender"));
    status
}

fn to_wire(progress: LogProgress) -> wire::LogProgress {
    let LogProgress { incarnation, nonce, synced_position } = progress;
    wire::LogProgress { incarnation, nonce, synced_position }
}

/// `None` for a peer that reports nothing about itself, which sends zeros.
fn from_wire(progress: &wire::LogProgress) -> Option<LogProgress> {
    let wire::LogProgress { incarnation, nonce, synced_position } = *progress;
    (incarnation > 0).then_some(LogProgress { incarnation, nonce, synced_position })
}
