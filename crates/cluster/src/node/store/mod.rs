//! Implements the `Store` trait for a cluster node.

mod key_turn;
mod operations;
mod shutdown;
mod start;

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use kvstore_embedded::replication::Replica;
use kvstore_storage::{
    BusyKeys, ChangeFeed, ClusterNode, KeyTurn, LastWrites, Maintenance, NO_LAST_WRITES,
    NodePresence, RejectionReason, ReservedRead, Shards, SkippedTime, SnapshotKind, SpaceClass,
    StartedRead, Store, StoreCapabilities, StoreError, StoreSnapshot, StoreStatus,
};
use kvstore_types::{
    Consistency, Entry, FeedCursor, FeedPage, FeedQuery, Key, Outcome, Page, Projection,
    RangeQuery, RestoreBatch, RestoreOutcome, Revision, Timestamp, WriteBatch,
};
use tokio::runtime::Runtime;

use self::key_turn::BorrowedLocks;
use super::LocalMember;
use crate::{
    health::node_health::ListenerProblem,
    transport::{peer_connection::BoxStream, peers::PeerConnector},
};

/// Accepts connections from other nodes.
pub type PeerAcceptor = Arc<dyn Fn(BoxStream) + Send + Sync>;

/// The settings that a node needs to bootstrap or join a cluster.
#[derive(Clone)]
pub struct MembershipSettings {
    /// The URLs of all initial nodes, including this one.
    pub nodes: Vec<String>,
    /// The shared secret that cluster nodes use to authenticate each other.
    pub secret: String,
    /// A second secret that is also accepted from other nodes during a rotation.
    pub secondary_secret: Option<String>,
    /// The reason why this node must not bootstrap a new cluster, if any. The node may still join
    /// an existing cluster.
    pub bootstrap_blocker: Option<String>,
    /// Reports listener problems, such as an expired certificate. The other nodes cannot detect
    /// these, because their existing connections keep working.
    pub listener_problem: Option<ListenerProblem>,
    /// Opens a connection to another node.
    pub connect: PeerConnector,
}

pub(crate) struct ClusterStore<E: Replica> {
    member: Arc<LocalMember<E>>,
    /// A dedicated runtime for Raft and its connections, so that client requests cannot delay
    /// heartbeats.
    runtime: Option<Runtime>,
}

impl<E: Replica> ClusterStore<E> {
    /// Returns the time that is used for expiration. It is the timestamp of the last applied entry,
    /// so all nodes agree on it.
    fn now(&self) -> Timestamp {
        self.member.resources.engine.position().stamp
    }

    /// Waits until this node may serve a read with `consistency`, and returns the time of the read.
    /// A linearizable read waits for the [read barrier](crate::read_barrier). A stale read does not
    /// wait, but fails if this node's data has diverged from the data of the cluster.
    async fn prepare_read(&self, consistency: Consistency) -> Result<Timestamp, StoreError> {
        if consistency != Consistency::Stale {
            self.member.read_barrier.wait().await?;
        } else if self.member.lifecycle.exclusion().has_diverged() {
            return Err(RejectionReason::NodeDiverged.into());
        }
        Ok(self.now())
    }
}

#[async_trait]
impl<E: Replica> Store for ClusterStore<E> {
    async fn read(
        &self,
        key: &Key,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<Option<Entry>, StoreError> {
        // The access document, which lists the authentication tokens, stays readable. A diverged
        // node needs it to authenticate requests for the metrics that report its alarm.
        let is_exempt = consistency == Consistency::Stale && key.is_of_access_document();
        let now = if is_exempt { self.now() } else { self.prepare_read(consistency).await? };
        self.member.reads.read(key, projection, now).await
    }

    fn start_read<'a>(
        &'a self,
        key: &'a Key,
        projection: Projection,
        consistency: Consistency,
    ) -> StartedRead<'a> {
        if consistency == Consistency::Stale && !self.member.lifecycle.exclusion().has_diverged() {
            self.member.reads.read(key, projection, self.now())
        } else {
            // This read must wait or fail, so it takes the general path, which is a boxed future.
            StartedRead::Right(self.read(key, projection, consistency))
        }
    }

    async fn read_values_and_headers(
        &self,
        keys: &[Key],
        value_count: usize,
        consistency: Consistency,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        let now = self.prepare_read(consistency).await?;
        self.member.reads.read_many(keys, value_count, now).await
    }

    async fn read_retained(
        &self,
        keys: &[Key],
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        let now = self.prepare_read(Consistency::Linearizable).await?;
        self.member.reads.peek_many(keys, now).await
    }

    async fn read_each(
        &self,
        keys: &[&str],
        consistency: Consistency,
        visit: &mut kvstore_storage::ValueVisitor<'_>,
    ) -> Result<(), StoreError> {
        self.prepare_read(consistency).await?;
        self.member.reads.read_each(keys, || self.now(), visit).await
    }

    fn time(&self) -> Option<Timestamp> {
        let clock = &self.member.resources.clock;
        let cluster_time = clock.now().unwrap_or_else(|| clock.local_clock.now());
        Some(cluster_time.max(self.now()))
    }

    async fn read_range(
        &self,
        scan: &RangeQuery,
        consistency: Consistency,
    ) -> Result<ReservedRead<Page>, StoreError> {
        let now = self.prepare_read(consistency).await?;
        self.member.reads.read_range(scan, now).await
    }

    async fn snapshot(
        &self,
        _: SnapshotKind,
    ) -> Result<Option<Arc<dyn StoreSnapshot>>, StoreError> {
        // A snapshot only has to be as recent as the reads that have finished on this node, so it
        // needs no read barrier.
        let now = self.prepare_read(Consistency::Stale).await?;
        self.member.reads.snapshot(now).await
    }

    async fn write_as(
        &self,
        batch: Arc<WriteBatch>,
        class: SpaceClass,
    ) -> Result<Outcome, StoreError> {
        self.member.writes.submitter.write(batch, class).await
    }

    async fn restore(&self, batch: Arc<RestoreBatch>) -> Result<RestoreOutcome, StoreError> {
        self.member.writes.submitter.restore(batch).await
    }

    fn applied_revision(&self) -> Revision {
        self.member.resources.engine.position().revision
    }

    fn capabilities(&self) -> StoreCapabilities {
        StoreCapabilities::ALL
    }

    fn status(&self) -> StoreStatus {
        let engine = &self.member.resources.engine;
        let (state, problem) = self.member.health.node_health.report();
        let disk = engine.disk_usage();

        StoreStatus {
            backend: engine.name(),
            state,
            problem,
            applied: self.applied_revision(),
            disk_free_bytes: disk.map(|disk| disk.free_bytes),
            disk_used_bytes: disk.map(|disk| disk.used_bytes),
            clock_ahead_micros: self.member.resources.clock.ahead_micros(),
            damage: None,
            cache: None,
            cluster: Some(self.member.cluster_status()),
        }
    }

    async fn probe(&self) -> Result<Duration, StoreError> {
        self.member.reads.probe().await
    }

    async fn reject_waiting_writes(&self) {
        self.member.writes.submitter.reject_waiting_writes().await;
    }

    async fn shutdown(&self) -> Result<(), StoreError> {
        self.shut_down().await
    }

    async fn failed(&self) -> String {
        // The channel stays open because the state machine owns its sender. This wait therefore
        // ends only if there is a failure.
        let mut failure = self.member.resources.state.failure();
        let reason = failure.wait_for(Option::is_some).await.ok();
        reason.and_then(|reason| reason.clone()).unwrap_or_default()
    }

    fn cluster(&self) -> Option<&dyn ClusterNode> {
        Some(self)
    }

    fn maintenance(&self) -> Option<&dyn Maintenance> {
        Some(self)
    }

    async fn take_turn(&self, keys: BusyKeys<'_>) -> Option<Box<dyn KeyTurn>> {
        // The leader's own locks already make other nodes wait, and a reader can use a snapshot.
        if !self.is_follower() || keys.of_write.is_empty() {
            return None;
        }
        Some(Box::new(BorrowedLocks::acquire(&self.member, keys.of_write).await))
    }

    async fn read_retained_range(
        &self,
        scan: &RangeQuery,
    ) -> Result<ReservedRead<Page>, StoreError> {
        self.read_range(scan, Consistency::Linearizable).await
    }

    async fn read_last_writes(&self, _: &[Key]) -> Result<LastWrites, StoreError> {
        Err(NO_LAST_WRITES)
    }

    fn skipped_time(&self) -> Option<SkippedTime> {
        // The cluster clock never runs backwards.
        None
    }

    async fn latest_revision(&self) -> Result<Revision, StoreError> {
        Ok(self.applied_revision())
    }

    fn change_feed(&self) -> Option<&dyn ChangeFeed> {
        Some(self)
    }

    fn shards(&self) -> Option<&dyn Shards> {
        None
    }

    fn node_presence(&self) -> Option<&dyn NodePresence> {
        None
    }
}

#[async_trait]
impl<E: Replica> ChangeFeed for ClusterStore<E> {
    fn check(&self) -> Result<(), StoreError> {
        let end = self.member.resources.log.feed.end();
        if let Some(reason) = self.member.lifecycle.exclusion().rejection_reason() {
            return Err(reason.into());
        }

        // `end.store` identifies the cluster's history, and is 0 until the cluster is bootstrapped.
        // Before then, there is no history that a cursor could refer to.
        let has_joined_cluster = end.store != 0;
        if !has_joined_cluster {
            return Err(RejectionReason::NoLeader.into());
        }
        Ok(())
    }

    async fn end(&self) -> Result<FeedCursor, StoreError> {
        self.check().map(|()| self.member.resources.log.feed.end())
    }

    async fn changes(
        &self,
        query: FeedQuery,
        wait: Duration,
    ) -> Result<ReservedRead<FeedPage>, StoreError> {
        // The cursor may come from a node that is ahead of this one.
        if query.after.record > self.member.resources.log.feed.end().record {
            self.member.read_barrier.wait().await?;
        }

        tokio::select! {
            biased;
            reason = self.member.lifecycle.exclusion().wait_for_rejection() => Err(reason.into()),
            page = self.member.reads.changes(query, wait) => page,
        }
    }
}
