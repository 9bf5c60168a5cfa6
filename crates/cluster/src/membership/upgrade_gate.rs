//! Enables each data feature, such as collections or field TTLs, once every member runs a version
//! that supports it.
//!
//! The leader commits a metadata record, which older versions store without interpreting it. A node
//! that applies the record raises the format of its data directory (`state_machine/mod.rs`) and
//! rejects connections with older nodes from then on (`peer_connection/mod.rs`). Rejecting
//! connections is necessary because an older binary can still start on an empty directory, or on
//! one that has not received the record.
//!
//! The `reserve` permission of API tokens needs no such record, because an older node that rejoins
//! the cluster simply ignores that permission.

use std::sync::Arc;

use kvstore_embedded::replication::{EngineWriter, Replica};
use kvstore_storage::{RejectionReason, StoreError};
use kvstore_types::Revision;
use tokio::time::sleep;

use crate::{
    features::{COLLECTIONS, ClusterFeature, FEATURES, FIELD_TTLS},
    health::{poll_replies::PollReplies, poller::Poller},
    raft::{members::Members, state_machine::StateMachine, timing::POLL_INTERVAL},
    read_barrier::ReadBarrier,
    resources::Resources,
    role::leadership::Leadership,
    transport::{messages::RESERVE_VERSION, peers::Peers},
};

const NO_FIELD_TTLS: StoreError = StoreError::NotSupported(
    "field TTLs and functions are unavailable until every cluster member has been upgraded; finish \
     the upgrade, and start or remove the members that are down",
);

/// How a member counts if its version is unknown because no connection to it is open.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AbsentMembers {
    /// The member is assumed to support the feature.
    Ignore,
    /// The feature stays disabled until the member's version is known.
    Wait,
}

/// Decides which features the members' versions allow.
pub(crate) struct UpgradeGate<E: Replica> {
    id: u64,
    engine: Arc<E>,
    state: StateMachine,
    members: Members,
    peers: Arc<Peers>,
    leadership: Arc<Leadership<E>>,
    poll_replies: Arc<PollReplies>,
    poller: Arc<Poller<E>>,
    read_barrier: Arc<ReadBarrier<E>>,
}

impl<E: Replica> UpgradeGate<E> {
    pub(crate) fn new(
        resources: &Resources<E>,
        leadership: &Arc<Leadership<E>>,
        poll_replies: &Arc<PollReplies>,
        poller: &Arc<Poller<E>>,
        read_barrier: &Arc<ReadBarrier<E>>,
    ) -> Self {
        Self {
            id: resources.id,
            engine: Arc::clone(&resources.engine),
            state: resources.state.clone(),
            members: resources.members.clone(),
            peers: Arc::clone(&resources.peers),
            leadership: Arc::clone(leadership),
            poll_replies: Arc::clone(poll_replies),
            poller: Arc::clone(poller),
            read_barrier: Arc::clone(read_barrier),
        }
    }

    pub(crate) fn has_enabled(&self, feature: &ClusterFeature) -> bool {
        self.state.features().contains(feature)
    }

    pub(crate) fn check_field_ttls(&self) -> Result<(), StoreError> {
        if self.has_enabled(&FIELD_TTLS) {
            return Ok(());
        }

        // The cluster may have enabled the feature although this node has not applied the record
        // yet. Without a leader or without any data, the error therefore does not advise an
        // upgrade.
        if !self.leadership.has_leader() {
            return Err(RejectionReason::NoLeader.into());
        }
        if self.is_new() {
            return Err(RejectionReason::NodeBehind.into());
        }
        Err(NO_FIELD_TTLS)
    }

    /// Returns whether this node has neither data nor a feature. An empty cluster that has enabled
    /// a feature is not new, and may be in the middle of an upgrade.
    fn is_new(&self) -> bool {
        self.engine.position().revision == Revision(0) && !self.has_enabled(&COLLECTIONS)
    }

    /// Returns whether every member supports the `reserve` permission. A member that is down counts
    /// with the version of its last reply, so that a failed node does not block the recovery from a
    /// full disk.
    pub(crate) async fn supports_reserve(&self) -> bool {
        // A new node learns the members from the log.
        let _ = self.read_barrier.wait().await;
        self.poller.poll_all().await;

        self.members.current().nodes().filter(|(id, _)| **id != self.id).all(|(id, _)| {
            self.poll_replies.last(*id).is_some_and(|last| last.node.version >= RESERVE_VERSION)
        })
    }

    /// Tries to enable features before a new leader serves its first request, so that a new cluster
    /// supports them as soon as it is ready.
    pub(crate) async fn enable_features_before_serving(&self, writer: &EngineWriter<E>) {
        // A new cluster does not wait for a member that is down. If that member runs an older
        // version, it must be upgraded before it can join.
        let absent = if self.is_new() { AbsentMembers::Ignore } else { AbsentMembers::Wait };
        self.try_enable_features(writer, absent).await;
    }

    /// Enables features as the members are upgraded, and returns once all are enabled.
    pub(crate) async fn enable_features_after_upgrade(&self, writer: &EngineWriter<E>) {
        while !FEATURES.iter().all(|feature| self.has_enabled(feature)) {
            sleep(POLL_INTERVAL).await;
            self.try_enable_features(writer, AbsentMembers::Wait).await;
        }
    }

    /// Enables the newest feature that all members support, and with it the earlier ones.
    async fn try_enable_features(&self, writer: &EngineWriter<E>, absent: AbsentMembers) {
        // `FEATURES` is ordered newest first.
        let mut disabled = FEATURES.iter().filter(|feature| !self.has_enabled(feature));
        let Some(feature) = disabled.find(|feature| self.all_members_support(feature, absent))
        else {
            return;
        };

        let committed = self.leadership.commit_current_time(writer, feature.enabling_meta).await;
        if committed.is_some() {
            tracing::info!(
                "every member supports {}, so they are now enabled and older versions can no \
                 longer join this cluster",
                feature.name
            );
        }
    }

    fn all_members_support(&self, feature: &ClusterFeature, absent: AbsentMembers) -> bool {
        let members = self.members.current();
        members.nodes().filter(|(id, _)| **id != self.id).all(|(id, node)| {
            match self.peers.version(*id, &node.addr) {
                Some(version) => version >= feature.version,
                None => absent == AbsentMembers::Ignore,
            }
        })
    }
}
