//! Measures for how long other nodes have sent no heartbeat. Each heartbeat increments a counter in
//! the node's row of the cache fence, so the measurement needs only this node's clock.

use std::{collections::HashMap, time::Duration};

use kvstore_storage::{FenceNode, NodeId};

use crate::boot_instant::BootInstant;

#[derive(Default)]
pub(super) struct HeartbeatMonitor {
    last_heartbeats: HashMap<NodeId, SeenHeartbeat>,
}

/// A node's heartbeat counter, and when this node first saw that value.
struct SeenHeartbeat {
    count: u64,
    since: BootInstant,
}

impl HeartbeatMonitor {
    /// Forgets all nodes except `nodes`.
    pub(super) fn retain(&mut self, nodes: &[&FenceNode]) {
        self.last_heartbeats.retain(|id, _| nodes.iter().any(|row| row.node == *id));
    }

    /// Records a node's counter, and returns for how long it has been unchanged.
    pub(super) fn observe(&mut self, row: &FenceNode, now: BootInstant) -> Duration {
        if let Some(seen) = self.last_heartbeats.get(&row.node)
            && seen.count == row.heartbeats
        {
            return seen.since.until(now);
        }

        self.last_heartbeats.insert(row.node, SeenHeartbeat { count: row.heartbeats, since: now });
        Duration::ZERO
    }
}
