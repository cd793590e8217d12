//! Shortens the waits after a restart. Safety depends on none of this.

use std::time::Duration;

use super::Group;
use crate::election::failure_detector::end_raft_lease;
use crate::type_config::Vote;

/// The pause after a campaign grows by this much each time. After the last one, the election timeout takes over.
const CAMPAIGN_PAUSE: Duration = Duration::from_millis(50);
const CAMPAIGNS_MAX: u32 = 6;

impl Group {
    /// A replica that voted for itself before it stopped campaigns as soon as it has passed the startup check. The pre-vote
    /// keeps it from disturbing a successor.
    ///
    /// The others must be free to vote. openraft begins with a whole lease for their last leader, for the sake of reads
    /// that Granary does not make.
    pub(super) async fn elect_after_restart(&self) {
        match self.vote() {
            Some(vote) if vote.leader_id.node_id == self.spec().replica.0 => {
                self.background().spawn_until_shutdown("raft campaign", self.clone().campaign_while(vote));
            }
            Some(vote) => end_raft_lease(self.raft(), vote).await,
            None => {}
        }
    }

    async fn campaign_while(self, vote: Vote) {
        self.wait_until_active().await;
        for campaign in 1..=CAMPAIGNS_MAX {
            let candidate = self.raft().with_raft_state(|state| state.vote_ref().leader_id).await;
            if candidate.ok() != Some(vote.leader_id) || self.raft().trigger().elect(true).await.is_err() {
                return;
            }
            self.runtime().sleep(campaign * CAMPAIGN_PAUSE).await;
        }
    }

    /// Ends openraft's backoff from a member that responds again.
    pub(super) fn resume_replication(&self, member: u64) {
        let raft = self.raft().clone();
        self.background().spawn_until_shutdown("raft backoff reset", async move {
            let _ = raft.trigger().reset_backoff([member]).await;
        });
    }
}
