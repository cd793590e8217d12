//! A follower replaces a failed leader before its lease ends, but not a healthy leader that it alone cannot reach.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use granary_consensus::{PeerPool, Settings};
use granary_transport::{Channel, Connector, InvalidAddress, TcpConnector};
use tokio::net::TcpSocket;
use tokio::sync::watch;

use crate::cluster::{Cluster, TIMEOUT, settings};

/// Leases that are longer than the test, so that no election can be due to the end of a lease.
pub(crate) fn long_leases() -> Settings {
    Settings { election_min_ms: 600_000, election_max_ms: 1_200_000, ..settings() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_leader_is_replaced_before_its_lease_ends() {
    let mut cluster = Cluster::start(long_leases()).await;
    let first = cluster.leader().await;
    cluster.nodes[first].group().propose(Bytes::from_static(b"before")).await.unwrap();
    cluster.stop_replica(first).await;
    let second = cluster.leader().await;
    assert_ne!(first, second);
    cluster.nodes[second].group().propose(Bytes::from_static(b"after")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_to_a_stopped_replica_goes_on_to_another_voter() {
    let mut cluster = Cluster::start(long_leases()).await;
    let first = cluster.leader().await;
    let (stopped, other) = ((first + 1) % 3, (first + 2) % 3);
    cluster.stop_replica(stopped).await;
    let group = cluster.nodes[first].group();
    group.propose(Bytes::from_static(b"before")).await.unwrap();
    let transfer = group.transfer_leadership_to(cluster.spec(stopped).replica);
    tokio::time::timeout(TIMEOUT, transfer).await.expect("another replica leads");
    assert_eq!(cluster.leader().await, other);
}

/// Connects to another port instead of the leader's.
#[derive(Debug)]
struct Diverted {
    leader: String,
    to: String,
    /// The number of connections that were to be opened to the leader.
    tried: watch::Sender<usize>,
}

impl Connector for Diverted {
    fn connect(&self, address: &str, settings: &granary_transport::Settings) -> Result<Channel, InvalidAddress> {
        if address != self.leader {
            return TcpConnector.connect(address, settings);
        }
        self.tried.send_modify(|tried| *tried += 1);
        TcpConnector.connect(&self.to, settings)
    }
}

/// Restarts the replica on node `n` so that it connects to `to` instead of the leader. Returns when it takes part
/// again.
async fn divert(cluster: &mut Cluster, n: usize, leader: usize, to: SocketAddr) -> watch::Receiver<usize> {
    let (tried, tries) = watch::channel(0);
    let connector = Diverted { leader: cluster.nodes[leader].address.clone(), to: to.to_string(), tried };
    cluster.stop_replica(n).await;
    cluster.nodes[n].peers = Arc::new(PeerPool::with_connector(Arc::new(connector)));
    cluster.start_replica(n).await;
    let before = *cluster.nodes[leader].group().leadership().borrow();
    let group = cluster.nodes[n].group();
    let takes_part = async {
        group.wait_until_active().await;
        group.leadership().wait_for(|now| now.leader == before.leader).await.map(drop)
    };
    tokio::time::timeout(TIMEOUT, takes_part).await.expect("it hears the leader").unwrap();
    tries
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_hangs_is_replaced_before_its_lease_ends() {
    let mut cluster = Cluster::start(long_leases()).await;
    let first = cluster.leader().await;
    // Accepts connections and never responds, like a process that hangs.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    for follower in [(first + 1) % 3, (first + 2) % 3] {
        divert(&mut cluster, follower, first, silent.local_addr().unwrap()).await;
    }
    cluster.stop_replica(first).await;
    let second = cluster.leader().await;
    cluster.nodes[second].group().propose(Bytes::from_static(b"after")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_is_cut_off_does_not_replace_the_leader() {
    let mut cluster = Cluster::start(long_leases()).await;
    let leader = cluster.leader().await;
    let (cut_off, other) = ((leader + 1) % 3, (leader + 2) % 3);
    // Bound but never listens, so that connections are refused and no other process gets the port.
    let port = TcpSocket::new_v4().unwrap();
    port.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let mut tries = divert(&mut cluster, cut_off, leader, port.local_addr().unwrap()).await;
    let group = cluster.nodes[cut_off].group().clone();
    let before = *cluster.nodes[leader].group().leadership().borrow();

    cluster.block_requests_to(cut_off);
    // One connection is the pooled one. The others are opened for one check each, after which the follower asks for
    // votes.
    let asked = tries.wait_for(|tried| *tried >= 5);
    drop(tokio::time::timeout(TIMEOUT, asked).await.expect("the follower checks repeatedly").unwrap());
    assert!(group.status().stats.leader_failures >= 3, "the follower finds that the leader has failed");
    assert_eq!(*cluster.nodes[leader].group().leadership().borrow(), before);
    assert_eq!(cluster.nodes[other].group().leadership().borrow().term, before.term);
    cluster.nodes[leader].group().propose(Bytes::from_static(b"still")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_restarts_elects_its_leader_again_without_a_timeout() {
    let mut cluster = Cluster::start(Settings { heartbeat_ms: 100_000, ..long_leases() }).await;
    let leader = cluster.leader().await;
    // A follower that has heard nothing yet still has its own vote, and campaigns too. Without this entry it cannot win.
    cluster.nodes[leader].group().propose(Bytes::from_static(b"before")).await.unwrap();
    for n in 0..3 {
        cluster.stop_replica(n).await;
    }
    // The leader campaigns for only a second, in which a busy machine may not start the followers.
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    for n in followers {
        cluster.start_replica(n).await;
    }
    for n in followers {
        tokio::time::timeout(TIMEOUT, cluster.nodes[n].group().wait_until_active()).await.expect("it takes part");
    }
    cluster.start_replica(leader).await;
    assert_eq!(cluster.leader().await, leader);
}
