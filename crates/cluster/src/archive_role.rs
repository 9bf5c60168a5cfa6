//! Decides whether this node is the one that uploads to the archive.

use std::sync::atomic::Ordering;

use kvstore_embedded::replication::Replica;
use kvstore_storage::ArchiveRole;

use crate::{member::LocalMember, raft::leader::KnownLeader};

impl<E: Replica> LocalMember<E> {
    pub(crate) fn archive_role(&self) -> ArchiveRole {
        // A former leader whose disk has stalled only learns about its successor by polling the
        // other members. The successor is recognized by the cluster time in its reply, because only
        // a leader sends that field.
        let has_successor = self.contacts.last_round().iter().any(|other| {
            other.node.cluster_time.is_some() && other.node.term >= self.log.raft_log.term()
        });
        let follows_another_node =
            has_successor || matches!(*self.leader.borrow(), KnownLeader::Remote { .. });

        if self.local_writer().is_some() {
            return ArchiveRole::Leader;
        }
        if self.exclusion.rejection_reason().is_some() {
            return ArchiveRole::Follower;
        }

        // A leader that has resigned keeps archiving until it exits, because its successor may
        // be stopped next.
        let has_resigned = self.has_resigned.load(Ordering::Relaxed);
        if follows_another_node && !has_resigned {
            ArchiveRole::Follower
        } else {
            ArchiveRole::Unknown
        }
    }
}
