//! Failure detection: each node polls the other members and keeps its connections to them open.
//! `contacts.rs` stores the responses.
//!
//! A *round* polls all other members at once, and each response is kept as a *contact*. From the
//! contacts of a round, the node updates how far each member's log is known to reach, the cluster
//! clock, the disk space of the quorum, and whether the cluster is running without this node.
//!
//! The *cluster number* identifies a cluster. A node that reports a different number belongs to
//! another cluster, so its log positions must not be compared with this cluster's.

use std::{sync::Arc, time::Instant};

use futures_util::future::join_all;
use kvstore_embedded::replication::Replica;
use kvstore_types::Timestamp;
use tokio::time::{sleep, timeout};

use super::{
    contacts::MemberContact,
    node_status::{LeaderEligibility, NodeStatus},
};
use crate::{
    clock::{ClockReadings, micros},
    member::LocalMember,
    membership::exclusion::ExclusionCause,
    raft::timing::{POLL_INTERVAL, POLL_TIMEOUT},
};

/// The cluster number of a node that has not joined a cluster.
const NO_CLUSTER: u32 = 0;

impl<E: Replica> LocalMember<E> {
    /// Returns the ID and URL of every other member.
    fn other_members(&self) -> Vec<(u64, String)> {
        self.membership()
            .nodes()
            .filter(|(id, _)| **id != self.id)
            .map(|(id, node)| (*id, node.addr.clone()))
            .collect()
    }

    /// Polls all other members now, and returns the responses that arrive in time.
    pub(crate) async fn poll_all(&self) -> Vec<Arc<MemberContact>> {
        let members = self.other_members().into_iter();
        let responses = join_all(members.map(async |(id, url)| self.poll_member(id, &url).await));
        responses.await.into_iter().flatten().collect()
    }

    /// Polls one member and records its response. Returns `None` if there is no usable response.
    async fn poll_member(&self, id: u64, url: &str) -> Option<Arc<MemberContact>> {
        let sent = Instant::now();
        let node = timeout(POLL_TIMEOUT, self.peers.poll(id, url)).await.ok()?.ok()?;

        // A stale copy of a member's data directory has that member's ID. An alarm raised by the
        // copy must not be reported under the URL of the real member.
        if node.eligibility == LeaderEligibility::Excluded && self.peers.node_at(url) != Some(id) {
            return None;
        }

        let contact =
            Arc::new(MemberContact { at: Instant::now(), round_trip: sent.elapsed(), node });
        self.contacts.record(&contact);
        Some(contact)
    }

    /// Runs one round of polls, and updates everything that is derived from the responses.
    pub(crate) async fn poll_round(&self) {
        // The bytes that this node has logged before the round, for `update_quorum_space`.
        let logged_bytes = self.log.raft_log.stats().written_bytes();
        let contacts = self.poll_all().await;

        let cluster = self.cluster_number();
        let members = contacts
            .iter()
            .map(|contact| &contact.node)
            .filter(|node| node.cluster == cluster || cluster == NO_CLUSTER);
        self.record_log_ends(members.clone());

        // Eligibility is ordered from best to worst, so this omits only removed or diverged nodes.
        let active = members.filter(|node| node.eligibility < LeaderEligibility::Excluded);
        self.adopt_log_ends(active.clone());
        let max_applied =
            active.map(|node| node.applied).fold(self.engine.applied().number, u64::max);
        self.contacts.end_round(contacts.clone(), max_applied);

        self.correct_clock();
        self.update_quorum_space(logged_bytes);
        let exclusion = self.detect_exclusion(&contacts).await;
        self.exclusion.set(exclusion);
    }

    /// Adopts the log ends that `members` have recorded, but only while there is no usable leader,
    /// because this node may then send vote requests.
    ///
    /// A member's log end is the last committed entry that it is known to have had on disk (see
    /// `log_ends.rs`). Each vote request includes the recipient's log end, so that a voter whose
    /// log was rolled back can detect that it has lost entries.
    fn adopt_log_ends<'a>(&self, members: impl Iterator<Item = &'a NodeStatus>) {
        for peer in members.flat_map(|node| &node.peers) {
            if peer.id != self.id && !self.is_ready() {
                self.log_ends.advance(peer.id, peer.durable);
            }
        }
    }

    /// Corrects the cluster clock using the last round of polls. The correction is based on the
    /// system clocks of the voters and on the leader's cluster clock.
    pub(crate) fn correct_clock(&self) {
        let contacts = self.contacts.last_round();
        let voters = self.voters();

        // A voter has read its system clock (`wall`) at an unknown moment during the poll. Its time
        // is therefore a range: the reading plus the age of the response, and up to one round trip
        // more. This node's own time is exact.
        let mut system_clocks = Vec::new();
        for contact in contacts.iter().filter(|contact| voters.contains(&contact.node.id)) {
            let earliest = extrapolate(contact.node.wall, contact);
            system_clocks.push((earliest, earliest + micros(contact.round_trip)));
        }
        if voters.contains(&self.id) {
            let wall = self.clock.local_clock.wall().as_micros();
            system_clocks.push((wall, wall));
        }

        let leader_time = contacts
            .iter()
            .filter(|contact| contact.node.cluster == self.cluster_number())
            .filter_map(|contact| Some(extrapolate(contact.node.cluster_time?, contact)))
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
    async fn detect_exclusion(&self, contacts: &[Arc<MemberContact>]) -> Option<ExclusionCause> {
        let other_members = self.other_members();
        let cluster = self.cluster_number();

        let mut without_this_node = 0;
        for (id, url) in &other_members {
            let Some(node) = self.status_at(*id, url, contacts).await else { continue };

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
        contacts: &[Arc<MemberContact>],
    ) -> Option<NodeStatus> {
        if let Some(contact) = contacts.iter().find(|contact| contact.node.id == id) {
            return Some(contact.node.clone());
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
    pub(crate) async fn maintain_connections(self: Arc<Self>) {
        loop {
            join_all(self.other_members().into_iter().map(async |(id, url)| {
                self.peers.locate(id, &url, &self.configured_urls).await;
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
        let Some(contact) = self.contacts.last(id) else { return false };
        contact.node.peer(self.id).is_some_and(|report| report.dial_error.is_some())
    }
}

/// Advances a clock reading from `contact` by the time since it arrived, and returns microseconds.
fn extrapolate(time: Timestamp, contact: &MemberContact) -> i64 {
    time.as_micros() + micros(contact.at.elapsed())
}
