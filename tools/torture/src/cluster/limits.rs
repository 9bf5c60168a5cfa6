//! The limits on the memory, the log and the disk of each node, which are conditions of every round.

use super::node::{MEMORY_MIB, Node};

/// Small budgets are exceeded by memory that does not shrink with them.
const MEMORY_MIB_MAX: u64 = MEMORY_MIB + 128;
/// Six files: a copy under way, or a node that does not answer, holds the log for a while.
const LOG_MIB_MAX: u64 = 384;
const DISK_MIB_MAX: u64 = 640;
/// Two files and preallocated room, once nothing holds the log.
const LOG_AT_REST_MIB_MAX: u64 = 144;

/// The highest use of any node so far, in MiB.
#[derive(Debug, Default)]
pub(super) struct Peaks {
    memory: u64,
    log: u64,
    disk: u64,
}

impl Peaks {
    /// Measures a node, and fails where it exceeds a limit.
    pub(super) fn measure(&mut self, node: &Node) -> anyhow::Result<()> {
        for (what, bytes, peak, limit) in [
            ("memory", node.memory_peak_bytes().unwrap_or(0), &mut self.memory, MEMORY_MIB_MAX),
            ("log", node.files.log_bytes(), &mut self.log, LOG_MIB_MAX),
            ("disk", node.files.bytes(), &mut self.disk, DISK_MIB_MAX),
        ] {
            let mib = bytes >> 20;
            *peak = mib.max(*peak);
            anyhow::ensure!(
                mib <= limit,
                "{} uses {mib} MiB of {what}; the limit is {limit}",
                node.name
            );
        }
        Ok(())
    }

    pub(super) fn text(&self) -> String {
        format!(
            "a node used at most {} MiB of memory, {} MiB of log, {} MiB of disk",
            self.memory, self.log, self.disk
        )
    }
}

/// Fails while a node still holds what only a fault needed.
pub(super) fn check_at_rest(node: &Node) -> anyhow::Result<()> {
    let (log, copies) = (node.files.log_bytes() >> 20, node.files.copies());
    anyhow::ensure!(
        log <= LOG_AT_REST_MIB_MAX,
        "{} keeps {log} MiB of log; the limit is {LOG_AT_REST_MIB_MAX}",
        node.name
    );
    anyhow::ensure!(copies.is_empty(), "{} keeps the files of copies: {copies:?}", node.name);
    Ok(())
}
