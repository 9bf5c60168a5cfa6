//! The limits on each node's memory, log size and disk usage. Every round must stay within them.

use kvstore_testkit::{Node, peak_memory_kib};

use super::files::NodeDataDir;

pub(super) const MEMORY_MIB: u64 = 64;
/// A node's configured memory budget plus 128 MiB for fixed overhead, which is the same however
/// small the budget is.
const MEMORY_MIB_MAX: u64 = MEMORY_MIB + 128;
/// The size of six log files. The limit is this high because a snapshot transfer or an unresponsive
/// node temporarily prevents the log from being purged.
const LOG_MIB_MAX: u64 = 384;
const DISK_MIB_MAX: u64 = 640;
/// Two log files plus preallocated space. This limit applies once nothing prevents the log from
/// being purged.
const STEADY_STATE_LOG_MIB_MAX: u64 = 144;

/// The highest usage of any node so far, in MiB.
#[derive(Debug, Default)]
pub(super) struct PeakUsage {
    memory: u64,
    log: u64,
    disk: u64,
}

impl PeakUsage {
    /// Records a node's resource usage, and fails if it exceeds a limit.
    pub(super) fn measure(&mut self, node: &Node) -> anyhow::Result<()> {
        let kib = node.server.as_ref().and_then(|server| peak_memory_kib(server.process.pid()));
        for (resource, bytes, peak, limit) in [
            ("memory", kib.unwrap_or(0) << 10, &mut self.memory, MEMORY_MIB_MAX),
            ("log", NodeDataDir::of(node).log_bytes(), &mut self.log, LOG_MIB_MAX),
            ("disk", NodeDataDir::of(node).disk_usage(), &mut self.disk, DISK_MIB_MAX),
        ] {
            let mib = bytes >> 20;
            *peak = mib.max(*peak);
            anyhow::ensure!(
                mib <= limit,
                "{} uses {mib} MiB of {resource}; the limit is {limit}",
                node.name
            );
        }
        Ok(())
    }

    pub(super) fn summary(&self) -> String {
        format!(
            "peak usage per node: {} MiB of memory, {} MiB of log, {} MiB of disk",
            self.memory, self.log, self.disk
        )
    }
}

/// Fails if a node still has log files or snapshots that were needed only during a fault.
pub(super) fn check_steady_state(node: &Node) -> anyhow::Result<()> {
    let (log, snapshots) =
        (NodeDataDir::of(node).log_bytes() >> 20, NodeDataDir::of(node).snapshots());
    anyhow::ensure!(
        log <= STEADY_STATE_LOG_MIB_MAX,
        "{} retains {log} MiB of log; the limit is {STEADY_STATE_LOG_MIB_MAX}",
        node.name
    );
    anyhow::ensure!(snapshots.is_empty(), "{} still has snapshot files: {snapshots:?}", node.name);
    Ok(())
}
