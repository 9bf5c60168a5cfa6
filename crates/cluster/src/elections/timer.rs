//! The election timer. As in etcd, a follower starts an election after one to two election timeouts
//! without a message from a leader.
//!
//! This replaces openraft's timer, which doubles the failover time by adding the leader's lease to
//! the timeout, and which cannot give priority to healthy nodes.

use std::{sync::Arc, time::Duration};

use kvstore_embedded::replication::Replica;
use openraft::{Instant as _, TokioInstant};
use tokio::time::sleep;

use crate::{
    health::node_health::NodeHealth,
    raft::{members::Members, state_machine::Raft, timing::RaftTiming},
    resources::Resources,
    role::leadership::Leadership,
    transport::node_status::LeaderEligibility,
};

/// Makes openraft ask for pre-votes first, so that an isolated node does not start a new term.
const WITH_PRE_VOTE: bool = true;

/// The background task that starts elections.
pub(crate) struct ElectionTimer<E: Replica> {
    id: u64,
    raft: Raft,
    members: Members,
    timing: RaftTiming,
    leadership: Arc<Leadership<E>>,
    node_health: Arc<NodeHealth<E>>,
}

impl<E: Replica> ElectionTimer<E> {
    pub(crate) fn new(
        resources: &Resources<E>,
        leadership: &Arc<Leadership<E>>,
        node_health: &Arc<NodeHealth<E>>,
    ) -> Self {
        Self {
            id: resources.id,
            raft: resources.raft.clone(),
            members: resources.members.clone(),
            timing: resources.timing,
            leadership: Arc::clone(leadership),
            node_health: Arc::clone(node_health),
        }
    }

    /// Starts a pre-vote whenever the timer expires. Raft ignores the trigger on a leader and on a
    /// learner.
    pub(crate) async fn run(&self) {
        let timeout = self.timing.election;
        let mut jitter = Duration::ZERO;
        let mut last_attempt = None;

        // Each message from a leader refreshes the vote. A vote is committed once a quorum has
        // granted it, so a committed vote means that the last known election produced a leader.
        // The loop ends when Raft has stopped.
        while let Ok((last_heard, had_leader)) = self
            .raft
            .with_raft_state(|raft| (raft.vote_last_modified(), raft.vote_ref().committed))
            .await
        {
            // The timer restarts with each message from a leader and with each campaign.
            let restarted = [last_heard, last_attempt].into_iter().flatten().max();
            let silence = restarted.map_or(Duration::ZERO, |since| since.elapsed());

            // The jitter stays fixed once the silence is long. If every check drew a new jitter,
            // the first small draw would end the wait, and the nodes would campaign close together.
            if silence < timeout / 2 || jitter.is_zero() {
                jitter = random_duration(timeout);
            }

            // Eligibility is ordered from best to worst. The worst, `Excluded`, means that the node
            // was removed or has diverged.
            let eligibility = self.node_health.eligibility();
            let may_campaign = eligibility < LeaderEligibility::Excluded;
            self.switch_openraft_timer(may_campaign);

            let has_expired = silence > silence_max(timeout, had_leader, eligibility) + jitter;
            let is_sole_voter_at_startup =
                last_attempt.is_none() && self.members.current().voter_ids().eq([self.id]);
            if may_campaign && (is_sole_voter_at_startup || has_expired) {
                last_attempt = Some(TokioInstant::now());
                // If Raft has stopped, the next iteration ends the loop.
                let _ = self.raft.trigger().elect(WITH_PRE_VOTE).await;
            }

            sleep(timeout / 20).await;
        }
    }

    /// Enables openraft's own timer only while this node is a leader to which no quorum replies.
    ///
    /// A leader sends no heartbeats during a leadership transfer, and only openraft's timer ends a
    /// failed transfer if the other nodes are unable to win an election. That timer does not affect
    /// a leader without a transfer.
    fn switch_openraft_timer(&self, may_campaign: bool) {
        let is_isolated_leader = self.raft.is_leader() && !self.leadership.has_quorum_replied();
        self.raft.runtime_config().elect(is_isolated_leader && may_campaign);
    }
}

/// Returns how long a node waits for a leader before it campaigns, not counting the jitter.
fn silence_max(timeout: Duration, had_leader: bool, eligibility: LeaderEligibility) -> Duration {
    let mut wait = timeout;

    // Wait longer after an unsuccessful election, because a candidate needs time to sync its vote.
    if !had_leader {
        wait += timeout;
    }

    // An impaired node lets the others try first, but still campaigns because its log may be the
    // only one that can win.
    let is_impaired = eligibility > LeaderEligibility::Eligible;
    if is_impaired {
        wait += timeout * 2;
    }
    wait
}

/// Returns a random duration between zero and `max`.
fn random_duration(max: Duration) -> Duration {
    let random = getrandom::u32().unwrap_or(1);
    max.mul_f64(f64::from(random) / f64::from(u32::MAX))
}
