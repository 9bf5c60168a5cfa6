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
use tokio::time::{sleep, timeout};

use super::{contacts::MemberContact, exclusion_check::NO_CLUSTER};
use crate::{
    member::LocalMember,
    raft::timing::{POLL_INTERVAL, POLL_TIMEOUT},
    transport::node_status::{LeaderEligibility, NodeStatus},
};

impl<E: Replica> LocalMember<E> {
    /// Runs one round of polls, and updates everything that is derived from the responses.
    pub(crate) async fn poll_round(&self) {
        // The bytes that this node has logged before the round, for `update_quorum_space`.
        let logged_bytes = self.log.raft_log.stats().written_bytes();
        let contacts = self.poll_all().await;

        let cluster = self.cluster_number();
        let statuses = contacts.iter().map(|contact| &contact.node);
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
        self.contacts.end_round(contacts.clone(), max_applied);

        self.correct_clock();
        self.update_quorum_space(logged_bytes);
        let exclusion = self.detect_exclusion(&contacts).await;
        self.exclusion.set(exclusion);
    }

    /// Adopts the log ends that `member` has recorded, but only while this node is not ready. It
    /// then has no usable leader, and may send vote requests.
    ///
    /// A member's log end is the last committed entry that it is known to have had on disk (see
    /// `log_ends.rs`). Each vote request includes the recipient's log end, so that a voter whose
    /// log was rolled back can detect that it has lost entries.
    fn adopt_log_ends(&self, member: &NodeStatus) {
        for peer in &member.peers {
            if peer.id != self.id && !self.is_ready() {
                self.log_ends.advance(peer.id, peer.durable);
            }
        }
    }

    /// Polls all other members now, and returns the responses that arrive in time.
    pub(crate) async fn poll_all(&self) -> Vec<Arc<MemberContact>> {
        let members = self.other_members().into_iter();
        let responses = join_all(members.map(async |(id, url)| self.poll_member(id, &url).await));
        responses.await.into_iter().flatten().collect()
    }

    /// Returns the ID and URL of every other member.
    pub(super) fn other_members(&self) -> Vec<(u64, String)> {
        self.membership()
            .nodes()
            .filter(|(id, _)| **id != self.id)
            .map(|(id, node)| (*id, node.addr.clone()))
            .collect()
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
