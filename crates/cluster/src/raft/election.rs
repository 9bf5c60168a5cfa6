//! The election timer. As in etcd, a follower starts an election after one to two election timeouts
//! without a message from a leader.
//!
//! This replaces openraft's timer, which doubles the failover time by adding the leader's lease to
//! the timeout, and which cannot give priority to healthy nodes.

use std::{sync::Arc, time::Duration};

use kvstore_embedded::replication::Replica;
use openraft::{Instant as _, TokioInstant};
use tokio::time::sleep;

use crate::{health::node_status::LeaderEligibility, member::LocalMember};

impl<E: Replica> LocalMember<E> {
    /// Starts a pre-vote whenever the timer expires. Raft ignores the trigger on a leader and on a
    /// learner.
    pub(crate) async fn run_election_timer(self: Arc<Self>) {
        let timeout = self.timing.election;
        let mut jitter = Duration::ZERO;
        let mut last_attempt = None;

        while let Ok((last_heard, had_leader)) = self
            .raft
            .with_raft_state(|raft| (raft.vote_last_modified(), raft.vote_ref().committed))
            .await
        {
            let silence =
                last_heard.max(last_attempt).map_or(Duration::ZERO, |since| since.elapsed());
            if silence < timeout / 2 || jitter.is_zero() {
                jitter = random_duration(timeout);
            }

            // A leader sends no heartbeats during a leadership transfer, and it leaves a failed
            // one only through openraft's timer. The other nodes may be unable to win an election.
            // The timer does not affect a leader without a transfer.
            let eligibility = self.eligibility();
            let may_campaign = eligibility < LeaderEligibility::Excluded;
            let is_isolated_leader = self.raft.is_leader() && !self.has_quorum_replied();
            self.raft.runtime_config().elect(is_isolated_leader && may_campaign);

            // Wait longer after an unsuccessful election, because a candidate needs time to sync
            // its vote. An impaired node lets the others try first, but still campaigns because its
            // log may be the only one that can win.
            let mut silence_max = timeout + jitter;
            if !had_leader {
                silence_max += timeout;
            }
            if eligibility > LeaderEligibility::Eligible {
                silence_max += timeout * 2;
            }

            let is_sole_voter_at_startup =
                last_attempt.is_none() && self.membership().voter_ids().eq([self.id]);
            if may_campaign && (is_sole_voter_at_startup || silence > silence_max) {
                last_attempt = Some(TokioInstant::now());
                // If Raft has stopped, the next iteration ends the loop.
                let _ = self.raft.trigger().elect(true).await;
            }

            sleep(timeout / 20).await;
        }
    }
}

/// Returns a random duration between zero and `max`.
fn random_duration(max: Duration) -> Duration {
    let random = getrandom::u32().unwrap_or(1);
    max.mul_f64(f64::from(random) / f64::from(u32::MAX))
}
