//! Ranks this node as a leader, for elections and leadership transfers.

use std::sync::atomic::Ordering;

use kvstore_embedded::replication::{Replica, deliberate_bug};
use kvstore_storage::RejectionReason;

use crate::{member::LocalMember, transport::node_status::LeaderEligibility};

impl<E: Replica> LocalMember<E> {
    /// Returns how suitable this node is as the leader.
    pub(crate) fn eligibility(&self) -> LeaderEligibility {
        let is_unreachable = self.is_unreachable_for_peers() || self.listener_problem().is_some();
        match self.unavailable_reason() {
            Some(RejectionReason::ShuttingDown) => return LeaderEligibility::CannotWrite,
            Some(_) => return LeaderEligibility::Excluded,
            None => {}
        }
        if self.has_resigned.load(Ordering::Relaxed) {
            return LeaderEligibility::CannotWrite;
        }

        // These two bugs ignore the disk's condition.
        if deliberate_bug::is_enabled("leads-without-room")
            || deliberate_bug::is_enabled("gathers-unsynced-entries")
        {
            return LeaderEligibility::Eligible;
        }

        // The order from best to worst is `Eligible`, `Impaired`, `BelowReserve`, `CannotWrite` and
        // `Excluded`. `max` picks the worse value, so an unreachable node is at best impaired.
        let from_disk = self.disk_health().eligibility;
        if is_unreachable { from_disk.max(LeaderEligibility::Impaired) } else { from_disk }
    }

    /// Returns whether other members report on this node, and none of them can connect to it.
    fn is_unreachable_for_peers(&self) -> bool {
        let contacts = self.contacts.last_round();

        let mut has_report = false;
        for report in contacts.iter().filter_map(|contact| contact.node.peer(self.id)) {
            if report.dial_error.is_none() {
                return false;
            }
            has_report = true;
        }
        has_report
    }
}
