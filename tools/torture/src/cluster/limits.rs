//! The limits on the memory, the log and the disk of each node, which are conditions of every round.

use super::node::{ClusterNode, MEMORY_MIB};

/// Small budgets are exceeded by memory that does not shrink with them.
const MEMORY_MIB_MAX: u64 = MEMORY_MIB + 128;
/// Six files: a copy under way, or a node that does not answer, holds the log for a while.
const LOG_MIB_MAX: u64 = 384;
const DISK_MIB_MAX: u64 = 640;
/// Two files and preallocated room, once nothing holds the log.
const LOG_AT_REST_MIB_MAX: u64 = 144;

/// The highest use of any node so far, in MiB.
#[derive(Debug, Default)]
pub(super) struct PeakUsage {
    memory: u64,
    log: u64,
    disk: u64,
}

impl PeakUsage {
    /// Measures a node, and fails where it exceeds a limit.
    pub(super) fn measure(&mut self, node: &ClusterNode) -> anyhow::Result<()> {
        for (resource, bytes, peak, limit) in [
            ("memory", node.memory_peak_bytes().unwrap_or(0), &mut self.memory, MEMORY_MIB_MAX),
            ("log", node.files.log_bytes(), &mut self.log, LOG_MIB_MAX),
            ("disk", node.files.disk_usage(), &mut self.disk, DISK_MIB_MAX),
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
            "a node used at most {} MiB of memory, {} MiB of log, {} MiB of disk",
            self.memory, self.log, self.disk
        )
    }
}

/// Fails while a node still holds what only a fault needed.
pub(super) fn check_at_rest(node: &ClusterNode) -> anyhow::Result<()> {
    let (log, snapshots) = (node.files.log_bytes() >> 20, node.files.snapshots());
    anyhow::ensure!(
        log <= LOG_AT_REST_MIB_MAX,
        "{} keeps {log} MiB of log; the limit is {LOG_AT_REST_MIB_MAX}",
        node.name
    );
    anyhow::ensure!(snapshots.is_empty(), "{} keeps the files of copies: {snapshots:?}", node.name);
    Ok(())
}
