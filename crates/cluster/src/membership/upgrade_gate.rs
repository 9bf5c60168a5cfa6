//! Enables collections once every member runs a version that supports them. A collection is stored
//! as a head entry under its key and a tree of internal entries, called parts. An older node would
//! list the parts as ordinary keys, delete them, or rename a head without updating its tree.
//!
//! The leader commits a metadata record, which older versions store without interpreting it. A node
//! that applies the record raises the format of its data directory (`state_machine.rs`) and rejects
//! connections with older nodes from then on (`peer_connection.rs`). Rejecting connections is
//! necessary because an older binary can still start on an empty directory, or on one that has not
//! received the record.
//!
//! The `reserve` permission needs no such record, because an older node that returns only ignores
//! it.

use std::sync::atomic::Ordering;

use kvstore_embedded::replication::{EngineWriter, Replica};
use kvstore_types::Revision;
use tokio::time::sleep;

use crate::{
    member::LocalMember,
    raft::{codec::COLLECTIONS_META_KEY, timing::POLL_INTERVAL},
    transport::messages::{COLLECTIONS_VERSION, RESERVE_VERSION},
};

/// How a member counts if its version is unknown because no connection to it is open.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AbsentMembers {
    Ignore,
    Wait,
}

impl<E: Replica> LocalMember<E> {
    pub(crate) fn supports_collections(&self) -> bool {
        self.state.has_collections().load(Ordering::Acquire)
    }

    /// A member that is down counts with the version of its last reply, so that a failed node does
    /// not block the recovery from a full disk.
    pub(crate) async fn supports_reserve(&self) -> bool {
        // A new node learns the members from the log.
        let _ = self.wait_for_read_barrier().await;
        self.poll_all().await;

        self.membership().nodes().filter(|(id, _)| **id != self.id).all(|(id, _)| {
            self.contacts.last(*id).is_some_and(|last| last.node.version >= RESERVE_VERSION)
        })
    }

    /// Tries to enable collections before a new leader serves its first request, so that a new
    /// cluster supports them as soon as it is ready.
    pub(crate) async fn enable_collections_before_serving(&self, writer: &EngineWriter<E>) {
        // An empty cluster does not wait for a member that is down. If that member runs an older
        // version, it must be upgraded before it can join.
        let is_empty = self.engine.position().revision == Revision(0);
        let absent = if is_empty { AbsentMembers::Ignore } else { AbsentMembers::Wait };
        self.try_enable_collections(writer, absent).await;
    }

    /// Waits until every member has been upgraded, and then enables collections.
    pub(crate) async fn enable_collections_after_upgrade(&self, writer: &EngineWriter<E>) {
        while !self.supports_collections() {
            sleep(POLL_INTERVAL).await;
            self.try_enable_collections(writer, AbsentMembers::Wait).await;
        }
    }

    async fn try_enable_collections(&self, writer: &EngineWriter<E>, absent: AbsentMembers) {
        if self.supports_collections() || !self.are_members_upgraded(absent) {
            return;
        }

        let committed = self.commit_current_time(writer, &[(COLLECTIONS_META_KEY, &[1])]).await;
        if committed.is_some() {
            tracing::info!(
                "every member supports collections, so they are now enabled and older versions \
                 can no longer join this cluster"
            );
        }
    }

    fn are_members_upgraded(&self, absent: AbsentMembers) -> bool {
        let members = self.membership();
        members.nodes().filter(|(id, _)| **id != self.id).all(|(id, node)| {
            match self.peers.version(*id, &node.addr) {
                Some(version) => version >= COLLECTIONS_VERSION,
                None => absent == AbsentMembers::Ignore,
            }
        })
    }
}
