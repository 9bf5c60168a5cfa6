//! The state of the model: the backing store, Redis, and two nodes with their local knowledge and
//! in-flight operations.
//!
//! There is one key, and its value is the number of committed writes. Time is not modeled. Instead,
//! an action can expire a lease at any point, and a wait for leases finishes once all older leases
//! have expired. Epochs, incarnations and instance identifiers are small integers.

pub(super) const NODES: usize = 2;
pub(super) const WRITES: usize = 2;
/// The first incarnation number of the second Redis process.
pub(super) const SECOND_REDIS_INCARNATION: u8 = 100;

/// Identifies a Redis instance by two numbers. The first is its incarnation, which changes whenever
/// the Redis process restarts. The second is stored in Redis, so it is lost together with the data.
pub(super) type RedisInstanceId = (u8, u8);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct FenceModelState {
    // The backing store.
    pub(super) value: u8,
    pub(super) fence: ModelFence,
    pub(super) rows: [FenceRow; NODES],
    /// Two Redis processes. The second is the target of a Redis failover, during which the nodes
    /// may be split between the two.
    pub(super) redis: [RedisProcess; 2],
    /// A past snapshot of Redis's data. Redis restarts from it, and the second process starts from
    /// it.
    pub(super) saved_data: Option<RedisData>,
    pub(super) nodes: [ModelCacheNode; NODES],
    pub(super) writes: [ModelWriteState; WRITES],
    pub(super) reads_left: u8,
    pub(super) faults_left: u8,
    /// Whether a read returned a value that was lost in a failover, or one that is older than the
    /// value that was committed when the read began.
    pub(super) stale: bool,
}

/// An epoch within one incarnation of the database server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct ServerEpoch {
    pub(super) server: u8,
    pub(super) epoch: u8,
}

/// A node's row in the fence table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum FenceRow {
    /// The row had not been replicated to the standby when it took over.
    Missing,
    Waiting,
    Agreed(ModelAgreement),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct ModelFence {
    pub(super) server: u8,
    pub(super) epoch: u8,
    pub(super) open: bool,
    pub(super) instance: RedisInstanceId,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct ModelAgreement {
    pub(super) epoch: u8,
    pub(super) instance: RedisInstanceId,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct RedisProcess {
    pub(super) incarnation: u8,
    /// The number of instance identifiers assigned so far.
    pub(super) instances_created: u8,
    pub(super) data: RedisData,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct RedisData {
    pub(super) instance: Option<RedisInstanceId>,
    /// The cached value and the epoch in which its fill started.
    pub(super) payload: Option<(ServerEpoch, u8)>,
    /// The node that holds the fill token.
    pub(super) token: Option<u8>,
    /// One bit for each write whose invalidation marker is set.
    pub(super) markers: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct ModelCacheNode {
    /// The fence as this node last observed it.
    pub(super) observed: ModelFence,
    /// Whether the lease on that observation is still valid, which is required for cache hits.
    pub(super) has_lease: bool,
    pub(super) connection: Option<RedisInstanceId>,
    pub(super) has_redis: bool,
    /// The index of the Redis process that this node reaches when it connects.
    pub(super) redis_index: u8,
    /// The epoch in which this node knows the fence to be closed. It is reset to `None` when the
    /// node agrees to reopen the fence.
    pub(super) closed_epoch: Option<u8>,
    pub(super) agreed: Option<ModelAgreement>,
    /// Whether this node has inserted its row on the database server that it last observed.
    pub(super) joined: bool,
    pub(super) read: ReadState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum ReadState {
    None,
    /// The lookup is in flight on this connection. A write is visible in the backing store as soon
    /// as it commits, so `min_value` is the value that was committed when the read began.
    LookupSent {
        min_value: u8,
        connection: RedisInstanceId,
    },
    /// The reply is in flight.
    ReplySent {
        min_value: u8,
        connection: RedisInstanceId,
        payload: Option<(ServerEpoch, u8)>,
    },
    /// The lookup was a cache miss in this epoch.
    Missed {
        connection: RedisInstanceId,
        server_epoch: ServerEpoch,
    },
    /// The node is reading from the backing store. It holds a fill token unless a flaw omits it.
    Fetching {
        connection: RedisInstanceId,
        server_epoch: ServerEpoch,
    },
    /// The fetched value is in flight to Redis.
    Filling {
        connection: RedisInstanceId,
        server_epoch: ServerEpoch,
        value: u8,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum ModelWriteState {
    /// The write has not started.
    None,
    /// The request to set the marker is in flight. If `wait_epoch` is set, the write then waits for
    /// the leases from before that epoch to expire.
    SettingMarker { node: u8, connection: RedisInstanceId, wait_epoch: Option<u8> },
    /// The marker may or may not be set, so the write needs the fence to be closed.
    Unprotected { node: u8, protected_by: Option<RedisInstanceId> },
    /// The write is waiting for the leases from before this epoch to expire.
    Waiting { node: u8, protected_by: Option<RedisInstanceId>, closed_epoch: u8 },
    /// The write may commit at any time. `protected_by` is the instance that has its marker, or
    /// `None` if the write is unprotected.
    Ready { node: u8, protected_by: Option<RedisInstanceId> },
    /// The node has stopped waiting for the write, but it may still commit at any time.
    Unknown { node: u8, protected_by: Option<RedisInstanceId> },
    /// The write is committed and acknowledged. Its marker, if it has one, has not been removed
    /// yet.
    Acknowledged { marker_instance: Option<RedisInstanceId> },
    /// The write is finished.
    Finished,
}

impl ModelWriteState {
    /// Returns the write's node and the instance that the node believes protects it, or `None` if
    /// the write is not in flight.
    pub(super) const fn in_flight(self) -> Option<(u8, Option<RedisInstanceId>)> {
        match self {
            Self::SettingMarker { node, connection, .. } => Some((node, Some(connection))),
            Self::Waiting { node, protected_by, .. }
            | Self::Ready { node, protected_by }
            | Self::Unknown { node, protected_by } => Some((node, protected_by)),
            Self::Unprotected { node, protected_by: Some(connection) } => {
                Some((node, Some(connection)))
            }
            // The node does not track this write as in flight yet. If the node agrees to reopen the
            // fence in the meantime, the write notices that and closes the fence again.
            Self::Unprotected { protected_by: None, .. }
            | Self::None
            | Self::Acknowledged { .. }
            | Self::Finished => None,
        }
    }
}

impl ModelFence {
    pub(super) const fn server_epoch(self) -> ServerEpoch {
        ServerEpoch { server: self.server, epoch: self.epoch }
    }
}

impl FenceModelState {
    /// Returns the data reachable over this connection, if its Redis process is still running.
    pub(super) fn data(&mut self, connection: RedisInstanceId) -> Option<&mut RedisData> {
        self.redis
            .iter_mut()
            .find(|redis| redis.incarnation == connection.0)
            .map(|redis| &mut redis.data)
    }

    /// Puts the nodes in a canonical order. The nodes are interchangeable, so only one of two
    /// symmetric states needs to be explored.
    pub(super) fn canonicalize(mut self) -> Self {
        if self.nodes[0] <= self.nodes[1] {
            return self;
        }
        self.nodes.reverse();
        self.rows.reverse();
        let other = |node: u8| 1 - node;
        for redis in &mut self.redis {
            redis.data.token = redis.data.token.map(other);
        }
        if let Some(saved_data) = &mut self.saved_data {
            saved_data.token = saved_data.token.map(other);
        }
        for write in &mut self.writes {
            match write {
                ModelWriteState::SettingMarker { node, .. }
                | ModelWriteState::Unprotected { node, .. }
                | ModelWriteState::Waiting { node, .. }
                | ModelWriteState::Ready { node, .. }
                | ModelWriteState::Unknown { node, .. } => *node = other(*node),
                ModelWriteState::None
                | ModelWriteState::Acknowledged { .. }
                | ModelWriteState::Finished => {}
            }
        }
        self
    }

    /// Returns this state after the fence has been closed and before any node has agreed to reopen
    /// it.
    pub(super) fn with_closed_fence(mut self) -> Self {
        self.fence.epoch += 1;
        self.fence.open = false;
        for node in &mut self.nodes {
            node.observed = self.fence;
            node.closed_epoch = Some(self.fence.epoch);
        }
        self
    }

    /// Returns this state with one node that has no Redis and has just started.
    pub(super) fn with_non_caching_node(mut self) -> Self {
        (self.nodes[0].connection, self.nodes[0].has_redis) = (None, false);
        self.canonicalize()
    }

    pub(super) fn initial(reads: u8, faults: u8) -> Self {
        let instance = (1, 1);
        let fence = ModelFence { server: 0, epoch: 2, open: true, instance };
        let node = ModelCacheNode {
            observed: fence,
            has_lease: true,
            connection: Some(instance),
            has_redis: true,
            redis_index: 0,
            closed_epoch: None,
            agreed: None,
            joined: true,
            read: ReadState::None,
        };
        Self {
            value: 0,
            fence,
            rows: [FenceRow::Waiting; NODES],
            redis: [
                RedisProcess {
                    incarnation: 1,
                    instances_created: 1,
                    data: RedisData { instance: Some(instance), ..RedisData::default() },
                },
                RedisProcess {
                    incarnation: SECOND_REDIS_INCARNATION,
                    instances_created: 0,
                    data: RedisData::default(),
                },
            ],
            saved_data: None,
            nodes: [node, node],
            writes: [ModelWriteState::None; WRITES],
            reads_left: reads,
            faults_left: faults,
            stale: false,
        }
    }
}
