//! The state of the model: the backing store, a Redis, and two nodes with what each knows and has under way.
//!
//! There is one key, and its value is the number of writes that were committed. Time is left out: a lease ends at any moment by an
//! action, and a wait for leases ends once every older one has. Epochs, runs and names are small numbers.

pub(super) const NODES: usize = 2;
pub(super) const WRITES: usize = 2;
/// The first run of the second process.
pub(super) const SECOND_REDIS_INCARNATION: u8 = 100;

/// Which data a Redis holds: its run, and what is lost when the data is.
pub(super) type Instance = (u8, u8);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct State {
    // The backing store.
    pub(super) value: u8,
    pub(super) fence: Fence,
    pub(super) rows: [FenceRow; NODES],
    /// Two processes, of which the second is what a failover leads to: nodes may for a while be divided between them.
    pub(super) redis: [RedisProcess; 2],
    /// What Redis had at some time: it starts again with that, and the second process begins with it.
    pub(super) saved_data: Option<RedisData>,
    pub(super) nodes: [CacheNode; NODES],
    pub(super) writes: [WriteState; WRITES],
    pub(super) reads_left: u8,
    pub(super) faults_left: u8,
    /// A read gave less than was its floor.
    pub(super) stale: bool,
}

/// An epoch of a run of the backing store's server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Era {
    pub(super) server: u8,
    pub(super) epoch: u8,
}

/// A node's row at the fence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum FenceRow {
    /// A standby that took over had not got it yet.
    Missing,
    Waiting,
    Agreed(Agreement),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Fence {
    pub(super) server: u8,
    pub(super) epoch: u8,
    pub(super) open: bool,
    pub(super) instance: Instance,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Agreement {
    pub(super) epoch: u8,
    pub(super) instance: Instance,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct RedisProcess {
    pub(super) incarnation: u8,
    /// How many instances were named.
    pub(super) instances_created: u8,
    pub(super) data: RedisData,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct RedisData {
    pub(super) instance: Option<Instance>,
    /// The era that it carries, and the value.
    pub(super) payload: Option<(Era, u8)>,
    /// Whose token stands.
    pub(super) token: Option<u8>,
    /// A bit for each write whose mark stands.
    pub(super) markers: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct CacheNode {
    /// What it last saw of the fence.
    pub(super) observed: Fence,
    /// Whether that counts still, for hits.
    pub(super) has_lease: bool,
    pub(super) connection: Option<Instance>,
    pub(super) has_redis: bool,
    /// Which process it reaches when it connects.
    pub(super) redis_index: u8,
    /// The epoch in which it knew the fence closed, if it has not agreed to an opening since.
    pub(super) closed_epoch: Option<u8>,
    pub(super) agreed: Option<Agreement>,
    /// Whether it has entered its row on the server that it last saw.
    pub(super) joined: bool,
    pub(super) read: ReadState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum ReadState {
    None,
    /// The question is on its way, on this link. A write may be seen by a reader of the backing store as soon as it is committed, so
    /// what was committed when a read began is its floor.
    LookupSent {
        min_value: u8,
        connection: Instance,
    },
    /// The answer is on its way.
    ReplySent {
        min_value: u8,
        connection: Instance,
        payload: Option<(Era, u8)>,
    },
    /// It was a miss, in this era.
    Missed {
        connection: Instance,
        era: Era,
    },
    /// It has a token, or does without one.
    Fetching {
        connection: Instance,
        era: Era,
    },
    /// What was read is on its way into Redis.
    Filling {
        connection: Instance,
        era: Era,
        value: u8,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum WriteState {
    /// It was not begun.
    None,
    /// Its mark is on its way. Then it waits for the leases from before this epoch, if there is one.
    SettingMarker { node: u8, connection: Instance, wait_epoch: Option<u8> },
    /// Its mark may be there or not; it needs the closed fence.
    Unprotected { node: u8, protected_by: Option<Instance> },
    /// It waits until the leases from before this epoch have ended.
    Waiting { node: u8, protected_by: Option<Instance>, closed_epoch: u8 },
    /// It may be committed at any moment. `cover` is where its mark is; none: it is bare.
    Ready { node: u8, protected_by: Option<Instance> },
    /// Its node has given up on it; it may be committed at any moment all the same.
    Unknown { node: u8, protected_by: Option<Instance> },
    /// It was committed and acknowledged. Its mark, if it has one, is still to be removed.
    Acknowledged { marker_instance: Option<Instance> },
    /// Nothing is left of it.
    Finished,
}

impl WriteState {
    /// Whose it is, and its cover as its node knows it, while it may yet take effect or is not acknowledged.
    pub(super) const fn in_flight(self) -> Option<(u8, Option<Instance>)> {
        match self {
            Self::SettingMarker { node, connection, .. } => Some((node, Some(connection))),
            Self::Waiting { node, protected_by, .. }
            | Self::Ready { node, protected_by }
            | Self::Unknown { node, protected_by } => Some((node, protected_by)),
            Self::Unprotected { node, protected_by: Some(connection) } => {
                Some((node, Some(connection)))
            }
            // Not entered yet: it will find that its node has agreed, and close anew.
            Self::Unprotected { protected_by: None, .. }
            | Self::None
            | Self::Acknowledged { .. }
            | Self::Finished => None,
        }
    }
}

impl Fence {
    pub(super) const fn era(self) -> Era {
        Era { server: self.server, epoch: self.epoch }
    }
}

impl State {
    /// The data that is reached on this link, if its process still runs.
    pub(super) fn data(&mut self, connection: Instance) -> Option<&mut RedisData> {
        self.redis
            .iter_mut()
            .find(|redis| redis.incarnation == connection.0)
            .map(|redis| &mut redis.data)
    }

    /// The nodes are alike, so of two states that differ in their names alone one is enough.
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
                WriteState::SettingMarker { node, .. }
                | WriteState::Unprotected { node, .. }
                | WriteState::Waiting { node, .. }
                | WriteState::Ready { node, .. }
                | WriteState::Unknown { node, .. } => *node = other(*node),
                WriteState::None | WriteState::Acknowledged { .. } | WriteState::Finished => {}
            }
        }
        self
    }

    /// The same after somebody closed the fence, and before anybody agreed to its opening.
    pub(super) fn with_closed_fence(mut self) -> Self {
        self.fence.epoch += 1;
        self.fence.open = false;
        for node in &mut self.nodes {
            node.observed = self.fence;
            node.closed_epoch = Some(self.fence.epoch);
        }
        self
    }

    /// The same where one node has no Redis, and was just started.
    pub(super) fn with_non_caching_node(mut self) -> Self {
        (self.nodes[0].connection, self.nodes[0].has_redis) = (None, false);
        self.canonicalize()
    }

    pub(super) fn initial(reads: u8, faults: u8) -> Self {
        let instance = (1, 1);
        let fence = Fence { server: 0, epoch: 2, open: true, instance };
        let node = CacheNode {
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
            writes: [WriteState::None; WRITES],
            reads_left: reads,
            faults_left: faults,
            stale: false,
        }
    }
}
