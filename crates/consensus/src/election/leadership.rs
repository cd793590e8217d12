//! The leader of a group, as one replica sees it.

use granary_runtime::{Runtime, TaskKind};
use granary_types::{NodeId, ReplicaId};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::{RaftDataMetrics, RaftServerMetrics};
use openraft::type_config::alias::WatchReceiverOf;
use tokio::sync::watch;

use crate::state_machine_adapter::Raft;
use crate::type_config::TypeConfig;

/// The leader as far as this replica knows. Only a ReadIndex round or a committed entry proves that it still leads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The Raft term.
    pub term: u64,
    /// The leader and its node, if one is known.
    pub leader: Option<(ReplicaId, NodeId)>,
    /// Whether this replica leads and a majority has confirmed it since it was elected. From then on it accepts
    /// proposals.
    pub leads: bool,
}

type Watch<T> = WatchReceiverOf<TypeConfig, T>;

/// Publishes each change of the leadership until openraft stops, and then that there is no leader.
pub(crate) struct LeadershipWatcher {
    server: Watch<RaftServerMetrics<TypeConfig>>,
    data: Watch<RaftDataMetrics<TypeConfig>>,
    publish: watch::Sender<Leadership>,
}

impl LeadershipWatcher {
    /// Starts the task that watches openraft, and returns what it publishes. Each entry wakes the task at a follower, so
    /// `runtime` should be the thread of openraft.
    pub(crate) fn start(raft: &Raft, runtime: &Runtime) -> watch::Receiver<Leadership> {
        let (publish, leadership) = watch::channel(Leadership::default());
        let watcher = Self { server: raft.server_metrics(), data: raft.data_metrics(), publish };
        runtime.spawn(TaskKind::Request, "raft leadership", watcher.run());
        leadership
    }

    async fn run(mut self) {
        loop {
            let (now, elected) = self.observe();
            self.publish.send_if_modified(|last| std::mem::replace(last, now) != now);
            // At a leader, the data metrics change with every entry, so they are watched only until the first confirmation.
            let changed = if elected && !now.leads {
                tokio::select! {
                    changed = self.server.changed() => changed,
                    changed = self.data.changed() => changed,
                }
            } else {
                self.server.changed().await
            };
            if changed.is_err() {
                break;
            }
        }
        self.publish.send_modify(|last| *last = Leadership { term: last.term, ..Leadership::default() });
    }

    /// The present leadership, and whether this replica was elected.
    fn observe(&mut self) -> (Leadership, bool) {
        let confirmed = self.data.borrow_and_update().last_quorum_acked.is_some();
        let server = self.server.borrow_and_update();
        let membership = server.membership_config.membership();
        let leader = server.current_leader.map(|leader| {
            let node = membership.get_node(&leader).map_or(0, |peer| peer.node);
            (ReplicaId(leader), NodeId(node))
        });
        let elected = server.state == ServerState::Leader && server.current_leader == Some(server.id);
        let now = Leadership { term: server.vote.leader_id.term, leader, leads: elected && confirmed };
        (now, elected)
    }
}
