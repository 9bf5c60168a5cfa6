//! Failure detection: each node polls the other members and keeps its connections to them open.
//!
//! After it has polled all members at once, the node updates this state from their replies:
//!
//! 1. The [log ends](crate::raft::log_ends) of the members.
//! 2. The [cache of the replies](super::poll_replies).
//! 3. The [cluster clock](crate::clock).
//! 4. The [disk space of the quorum](super::quorum_space).
//! 5. Whether this node is [excluded](crate::role::exclusion), because the cluster runs without it.
//!
//! A node that reports a different [cluster number](QuorumLog::cluster_number) belongs to another
//! cluster, so its log positions must not be compared with this cluster's.

use std::{sync::Arc, time::Instant};

use futures_util::future::join_all;
use kvstore_embedded::replication::Replica;
use kvstore_types::Timestamp;
use tokio::time::{sleep, timeout};

use super::{
    availability::Availability,
    poll_replies::{PollReplies, PollReply},
    quorum_space::QuorumSpace,
};
use crate::{
    clock::{ClockReadings, ClusterClock, micros},
    raft::{
        log_ends::{LogEnds, last_durable_entry},
        members::Members,
        quorum_log::QuorumLog,
        state_machine::Raft,
        timing::{POLL_INTERVAL, POLL_TIMEOUT},
    },
    resources::Resources,
    role::{exclusion::ExclusionCause, lifecycle::Lifecycle},
    transport::{
        node_status::{LeaderEligibility, NodeStatus},
        peers::Peers,
    },
};

/// The cluster number of a node that has not joined a cluster.
const NO_CLUSTER: u32 = 0;

/// Polls the other members, and passes their replies on to the state that depends on them.
pub(crate) struct Poller<E: Replica> {
    id: u64,
    engine: Arc<E>,
    raft: Raft,
    log: Arc<QuorumLog>,
    members: Members,
    peers: Arc<Peers>,
    log_ends: Arc<LogEnds>,
    clock: Arc<ClusterClock>,
    lifecycle: Arc<Lifecycle>,
    poll_replies: Arc<PollReplies>,
    availability: Arc<Availability<E>>,
    quorum_space: Arc<QuorumSpace>,
}

impl<E: Replica> Poller<E> {
    pub(crate) fn new(
        resources: &Resources<E>,
        lifecycle: &Arc<Lifecycle>,
        poll_replies: &Arc<PollReplies>,
        availability: &Arc<Availability<E>>,
        quorum_space: &Arc<QuorumSpace>,
    ) -> Self {
        Self {
            id: resources.id,
            engine: Arc::clone(&resources.engine),
            raft: resources.raft.clone(),
            log: Arc::clone(&resources.log),
            members: resources.members.clone(),
            peers: Arc::clone(&resources.peers),
            log_ends: Arc::clone(&resources.log_ends),
            clock: Arc::clone(&resources.clock),
            lifecycle: Arc::clone(lifecycle),
            poll_replies: Arc::clone(poll_replies),
            availability: Arc::clone(availability),
            quorum_space: Arc::clone(quorum_space),
        }
    }

    /// Runs one round of polls, and updates everything that is derived from the replies.
    pub(crate) async fn poll_round(&self) {
        // The bytes that this node has logged before the round, for `QuorumSpace::update`.
        let logged_bytes = self.log.raft_log.stats().written_bytes();
        let replies = self.poll_all().await;

        let cluster = self.log.cluster_number();
        let statuses = replies.iter().map(|reply| &reply.node);
        let members: Vec<_> =
            statuses.filter(|node| node.cluster == cluster || cluster == NO_CLUSTER).collect();
        self.record_log_ends(members.iter().copied());

        // The reports of a member that was removed or has diverged (`Excluded`) are left out.
        let mut max_applied = self.engine.applied().number;
        for member in members {
            if member.eligibility != LeaderEligibility::Excluded {
                self.adopt_log_ends(member);
                max_applied = max_applied.max(member.applied);
            }
        }
        self.poll_replies.end_round(replies.clone(), max_applied);

        self.correct_clock();
        self.quorum_space.update(logged_bytes);
        let exclusion = self.detect_exclusion(&replies).await;
        self.lifecycle.exclusion().set(exclusion);
    }

    /// Polls all other members now, and returns the replies that arrive in time.
    pub(crate) async fn poll_all(&self) -> Vec<Arc<PollReply>> {
        let members = self.members.others().into_iter();
        let polls = join_all(members.map(async |(id, url)| self.poll_member(id, &url).await));
        polls.await.into_iter().flatten().collect()
    }

    /// Polls one member and records its reply. Returns `None` if there is no usable reply.
    async fn poll_member(&self, id: u64, url: &str) -> Option<Arc<PollReply>> {
        let sent = Instant::now();
        let node = timeout(POLL_TIMEOUT, self.peers.poll(id, url)).await.ok()?.ok()?;

        // A stale copy of a member's data directory has that member's ID. An alarm raised by the
        // copy must not be reported under the URL of the real member.
        if node.eligibility == LeaderEligibility::Excluded && self.peers.node_at(url) != Some(id) {
            return None;
        }

        let reply = Arc::new(PollReply { at: Instant::now(), round_trip: sent.elapsed(), node });
        self.poll_replies.record(&reply);
        Some(reply)
    }

    /// Records, for this node and each of `members`, the last committed entry that it has on disk.
    pub(crate) fn record_log_ends<'a>(&self, members: impl Iterator<Item = &'a NodeStatus>) {
        let own_end = last_durable_entry(&self.raft);
        for node in members {
            self.log_ends.advance(node.id, node.durable);
        }
        self.log_ends.advance(self.id, own_end);
    }

    /// Adopts the log ends that `member` has recorded, but only while this node is not ready. It
    /// then has no usable leader, and may send vote requests.
    ///
    /// Each vote request includes the recipient's log end, so that a voter whose log was rolled
    /// back can detect that it has lost entries.
    fn adopt_log_ends(&self, member: &NodeStatus) {
        for peer in &member.peers {
            if peer.id != self.id && !self.availability.is_ready() {
                self.log_ends.advance(peer.id, peer.durable);
            }
        }
    }

    /// Corrects the cluster clock using the last round of polls. The correction is based on the
    /// system clocks of the voters and on the leader's cluster clock.
    pub(crate) fn correct_clock(&self) {
        let replies = self.poll_replies.last_round();
        let voters = self.members.voters();

        // A voter has read its system clock (`wall`) at an unknown moment during the poll. Its time
        // is therefore a range: the reading plus the age of the reply, and up to one round trip
        // more. This node's own time is exact.
        let mut system_clocks = Vec::new();
        for reply in replies.iter().filter(|reply| voters.contains(&reply.node.id)) {
            let earliest = extrapolate(reply.node.wall, reply);
            system_clocks.push((earliest, earliest + micros(reply.round_trip)));
        }
        if voters.contains(&self.id) {
            let wall = self.clock.local_clock.wall().as_micros();
            system_clocks.push((wall, wall));
        }

        let leader_time = replies
            .iter()
            .filter(|reply| reply.node.cluster == self.log.cluster_number())
            .filter_map(|reply| Some(extrapolate(reply.node.cluster_time?, reply)))
            .max();

        let readings = ClockReadings {
            voters: system_clocks,
            majority: voters.len() / 2 + 1,
            leader: leader_time,
            stamp: self.engine.position().stamp.as_micros(),
        };
        self.clock.correct(&readings, Instant::now());
    }

    /// Detects that the cluster is running without this node, either because the node was removed
    /// or because the other nodes bootstrapped a new cluster.
    async fn detect_exclusion(&self, replies: &[Arc<PollReply>]) -> Option<ExclusionCause> {
        let other_members = self.members.others();
        let cluster = self.log.cluster_number();

        let mut without_this_node = 0;
        for (id, url) in &other_members {
            let Some(node) = self.status_at(*id, url, replies).await else { continue };

            let have_both_joined = cluster != NO_CLUSTER && node.cluster != NO_CLUSTER;
            if have_both_joined && node.cluster != cluster {
                return Some(ExclusionCause::AnotherCluster(url.clone()));
            }

            let knows_members = !node.members.is_empty();
            if knows_members && !node.members.contains(&self.id) {
                without_this_node += 1;
            }
        }

        // This node counts as removed only if a majority of the other members no longer lists it.
        (without_this_node > other_members.len() / 2).then_some(ExclusionCause::Removed)
    }

    /// Returns the status of the member `id`, or of a different node that has taken over its `url`.
    async fn status_at(
        &self,
        id: u64,
        url: &str,
        replies: &[Arc<PollReply>],
    ) -> Option<NodeStatus> {
        if let Some(reply) = replies.iter().find(|reply| reply.node.id == id) {
            return Some(reply.node.clone());
        }

        // A poll only reaches the node with the expected ID, so another node needs its own request.
        let is_another_node = self.peers.node_at(url).is_some_and(|found| found != id);
        if !is_another_node {
            return None;
        }
        timeout(POLL_TIMEOUT, self.peers.identify(url)).await.ok()?.ok()
    }

    /// Checks that each member can be dialed, and opens connections to the members that cannot dial
    /// this node.
    pub(crate) async fn maintain_connections(&self, configured_urls: &[String]) {
        loop {
            join_all(self.members.others().into_iter().map(async |(id, url)| {
                self.peers.locate(id, &url, configured_urls).await;
                if self.cannot_dial_this_node(id) {
                    self.peers.offer_connections(id, &url).await;
                }
            }))
            .await;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether the member `id` last reported that it fails to connect to this node.
    fn cannot_dial_this_node(&self, id: u64) -> bool {
        let Some(reply) = self.poll_replies.last(id) else { return false };
        reply.node.peer(self.id).is_some_and(|report| report.dial_error.is_some())
    }
}

/// Advances a clock reading from `reply` by the time since it arrived, and returns microseconds.
fn extrapolate(time: Timestamp, reply: &PollReply) -> i64 {
    time.as_micros() + micros(reply.at.elapsed())
}
