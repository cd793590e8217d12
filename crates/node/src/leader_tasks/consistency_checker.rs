//! The consistency check of a shard's replicas (RG-2): the leader asks each other replica for digests of its
//! state at recent indexes, and compares them with its own at the same indexes.
//!
//! Digests are taken at fixed indexes and of the current state, so that replicas of a busy shard have the former in
//! common and those of an idle one the latter. A difference means that one of the two replicas is wrong, not which one.
//! It is counted as a violation and logged with both names, for an operator to look at. Nothing is stopped because of
//! it. Replicas that do not respond are counted as missing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use granary_consensus::{Member, PeerPool};
use granary_online_store::StateDigest;
use granary_proto::internal::{StateDigestsRequest, replica_client::ReplicaClient};
use granary_types::ReplicaId;
use granary_types::invariants::{self, Invariant};

use crate::Metrics;
use crate::local_catalog::{LocalCatalog, raft_member};
use crate::replica::Replica;
use crate::state_digest::digest_from_wire;

/// How long another replica may take to answer. It is asked again at the next check.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// A shard at rest whose replicas all answer heartbeats skips this many checks between two.
const SKIPPED_AT_REST_MAX: u32 = 11;

/// Compares one replica with the others while it leads.
pub(crate) struct ConsistencyChecker {
    pub(crate) replica: Arc<Replica>,
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) catalog: Arc<LocalCatalog>,
    pub(crate) interval: Duration,
    pub(crate) metrics: Arc<Metrics>,
    /// Replicas that were found to differ and have not been found equal since. Each is reported once.
    pub(crate) diverged: BTreeSet<ReplicaId>,
}

/// The result of comparing two replicas.
#[derive(Debug, PartialEq, Eq)]
enum Comparison {
    /// They have no index in common.
    NoCommonIndex,
    /// Equal; the last common index.
    Equal { index: u64 },
    /// Different; the first index at which they differ.
    Different { index: u64, field: &'static str, mine: StateDigest, theirs: StateDigest },
}

impl ConsistencyChecker {
    pub(crate) async fn run(mut self) {
        let runtime = self.replica.runtime().clone();
        // The index at the last check, and how many checks were skipped since.
        let (mut checked_index, mut skipped) = (0, 0);
        while !runtime.sleep_or_shutdown(self.interval).await {
            let (shard, group) = (self.replica.shard(), self.replica.group().clone());
            if !self.replica.leads() {
                self.diverged.clear();
                self.metrics.set_missing_replicas(shard, 0);
                continue;
            }
            let view = self.catalog.view();
            let replicas = view.shard(shard).into_iter().flat_map(|shard| &shard.replicas);
            let mut others: Vec<_> = replicas.filter_map(|entry| raft_member(&view, *entry)).collect();
            others.retain(|member| member.replica != group.spec().replica);
            self.diverged.retain(|replica| others.iter().any(|member| member.replica == *replica));
            let rests =
                checked_index == group.applied_index() && others.iter().all(|it| group.is_caught_up(it.replica));
            skipped = if rests && skipped < SKIPPED_AT_REST_MAX { skipped + 1 } else { 0 };
            checked_index = group.applied_index();
            let mut missing = 0;
            for member in others.iter().filter(|_| skipped == 0) {
                missing += usize::from(!self.check_member(member).await);
            }
            self.metrics.set_missing_replicas(shard, missing);
        }
    }

    /// Compares the replica with this one. Returns whether it responded.
    async fn check_member(&mut self, member: &Member) -> bool {
        let theirs = match self.fetch_digests(member).await {
            Ok(theirs) => theirs,
            Err(error) => {
                tracing::debug!(shard = %self.replica.shard(), member.address, error, "no state digests from a replica");
                return false;
            }
        };
        // After the response: this replica has applied whatever the other one has by now, or will have at the next
        // check.
        let comparison = compare(&self.replica.store().digests(), &theirs);
        self.report(member, comparison);
        true
    }

    async fn fetch_digests(&self, member: &Member) -> Result<Vec<StateDigest>, String> {
        let channel = self.peers.channel(&member.address).map_err(|error| error.to_string())?;
        let (mut client, shard) = (ReplicaClient::new(channel.multiplexed()), self.replica.shard().0);
        let response = tokio::time::timeout(REQUEST_TIMEOUT, client.state_digests(StateDigestsRequest { shard })).await;
        let response = response.map_err(|error| error.to_string())?;
        let response = response.map_err(|status| status.to_string())?.into_inner();
        if response.replica != member.replica.0 {
            return Err(format!("the address belongs to replica {}", response.replica));
        }
        let digests = response.digests.iter().map(digest_from_wire).collect::<Option<_>>();
        digests.ok_or_else(|| "malformed state digests".to_owned())
    }

    fn report(&mut self, member: &Member, comparison: Comparison) {
        let (shard, own) = (self.replica.shard(), self.replica.group().spec().replica);
        match comparison {
            Comparison::NoCommonIndex => {}
            Comparison::Equal { index } => {
                self.diverged.remove(&member.replica);
                self.metrics.set_compared_index(shard, member.replica, index);
            }
            Comparison::Different { index, field, mine, theirs } => {
                if self.diverged.insert(member.replica) {
                    invariants::count(Invariant::EqualReplicas);
                    tracing::error!(
                        %shard, replica = %own, other = %member.replica, address = member.address, index, field,
                        ?mine, ?theirs, "RG-2 is violated: two replicas differ at the same index"
                    );
                }
            }
        }
        self.metrics.set_diverged_replicas(shard, self.diverged.len());
    }
}

/// Both slices are in ascending order of index.
fn compare(mine: &[StateDigest], theirs: &[StateDigest]) -> Comparison {
    let mut comparison = Comparison::NoCommonIndex;
    for mine in mine {
        let Some(theirs) = theirs.iter().find(|theirs| theirs.index == mine.index) else { continue };
        if let Some(field) = mine.difference(theirs) {
            return Comparison::Different { index: mine.index, field, mine: *mine, theirs: *theirs };
        }
        comparison = Comparison::Equal { index: mine.index };
    }
    comparison
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(index: u64, state_hash: u128) -> StateDigest {
        StateDigest { index, state_hash, change_log_digest: None, next_sequence: 1, last_stamp: 1, recent_writes: 1 }
    }

    #[test]
    fn compares_common_indexes_only_and_returns_the_first_difference() {
        let mine = [digest(1_024, 1), digest(2_048, 2), digest(2_050, 3)];
        assert_eq!(compare(&mine, &[digest(2_049, 9)]), Comparison::NoCommonIndex);
        assert_eq!(compare(&mine, &mine[1..2]), Comparison::Equal { index: 2_048 });
        let other = [digest(2_048, 8), digest(2_050, 9)];
        let result = compare(&mine, &other);
        assert!(matches!(result, Comparison::Different { index: 2_048, field: "state hash", .. }), "{result:?}");
    }
}
