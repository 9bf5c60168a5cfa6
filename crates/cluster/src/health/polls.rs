//! Failure detection: each node polls the other members and keeps its connections to them open.
//! `contacts.rs` stores the responses.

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
        let responses = join_all(self.other_members().into_iter().map(async |(id, url)| {
            let sent = Instant::now();
            let node = timeout(POLL_TIMEOUT, self.peers.poll(id, &url)).await.ok()?.ok()?;

            // A stale copy of a member's data directory has that member's ID. An alarm raised by
            // the copy must not be reported under the URL of the real member.
            if node.eligibility == LeaderEligibility::Excluded
                && self.peers.node_at(&url) != Some(id)
            {
                return None;
            }

            let contact =
                Arc::new(MemberContact { at: Instant::now(), round_trip: sent.elapsed(), node });
            self.contacts.record(&contact);
            Some(contact)
        }));
        responses.await.into_iter().flatten().collect()
    }

    /// Runs one round of polls, and updates everything that is derived from the responses.
    pub(crate) async fn poll_round(&self) {
        let logged_bytes = self.log.raft_log.stats().written_bytes();
        let contacts = self.poll_all().await;

        let cluster = self.cluster_number();
        let members = contacts
            .iter()
            .map(|contact| &contact.node)
            .filter(|node| node.cluster == cluster || cluster == 0);
        self.record_log_ends(members.clone());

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

    /// Corrects the cluster clock using the last round of polls.
    pub(crate) fn correct_clock(&self) {
        let contacts = self.contacts.last_round();
        let voters = self.voters();

        let mut system_clocks = Vec::new();
        for contact in contacts.iter().filter(|contact| voters.contains(&contact.node.id)) {
            let earliest = extrapolate(contact.node.wall, contact);
            system_clocks.push((earliest, earliest + micros(contact.round_trip)));
        }
        if voters.contains(&self.id) {
            let wall = self.clock.local_clock.wall().as_micros();
            system_clocks.push((wall, wall));
        }

        let leader = contacts
            .iter()
            .filter(|contact| contact.node.cluster == self.cluster_number())
            .filter_map(|contact| Some(extrapolate(contact.node.cluster_time?, contact)))
            .max();

        let readings = ClockReadings {
            voters: system_clocks,
            majority: voters.len() / 2 + 1,
            leader,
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
            let node = match contacts.iter().find(|contact| contact.node.id == *id) {
                Some(contact) => contact.node.clone(),
                None if self.peers.node_at(url).is_none_or(|found| found == *id) => continue,
                None => match timeout(POLL_TIMEOUT, self.peers.identify(url)).await {
                    Ok(Ok(node)) => node,
                    _ => continue,
                },
            };

            if cluster != 0 && node.cluster != 0 && node.cluster != cluster {
                return Some(ExclusionCause::AnotherCluster(url.clone()));
            }
            if !node.members.is_empty() && !node.members.contains(&self.id) {
                without_this_node += 1;
            }
        }

        (without_this_node > other_members.len() / 2).then_some(ExclusionCause::Removed)
    }

    /// Checks that each member can be dialed, and opens connections to the members that cannot dial
    /// this node.
    pub(crate) async fn maintain_connections(self: Arc<Self>) {
        loop {
            join_all(self.other_members().into_iter().map(async |(id, url)| {
                self.peers.locate(id, &url, &self.configured_urls).await;

                let cannot_dial_this_node = self.contacts.last(id).is_some_and(|last| {
                    last.node.peer(self.id).is_some_and(|own| own.dial_error.is_some())
                });
                if cannot_dial_this_node {
                    self.peers.offer_connections(id, &url).await;
                }
            }))
            .await;
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Advances a clock reading from `contact` by the time since it arrived, and returns microseconds.
fn extrapolate(time: Timestamp, contact: &MemberContact) -> i64 {
    time.as_micros() + micros(contact.at.elapsed())
}
