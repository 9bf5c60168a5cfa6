//! Collects the clock readings from the last round of polls, and corrects the cluster clock
//! (`clock/mod.rs`) with them. A *contact* is one member's response to a poll.

use std::time::Instant;

use kvstore_embedded::replication::Replica;
use kvstore_types::Timestamp;

use super::contacts::MemberContact;
use crate::{
    clock::{ClockReadings, micros},
    member::LocalMember,
};

impl<E: Replica> LocalMember<E> {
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
}

/// Advances a clock reading from `contact` by the time since it arrived, and returns microseconds.
fn extrapolate(time: Timestamp, contact: &MemberContact) -> i64 {
    time.as_micros() + micros(contact.at.elapsed())
}
