//! Decides where a cluster node runs a transaction.
//!
//! A follower prefers the leader. There the transaction waits for the same key locks as the
//! leader's own clients and shares their commits. On the follower it would nearly always conflict
//! if other nodes write its keys frequently.
//!
//! | Step | Where | Followed by the next row if |
//! |---|---|---|
//! | `Leader` | On the leader | It declines, because the transaction has large reads, publishes, or uses the state of its client's node. |
//! | `LocalOnce` | On this node, without a retry | It conflicts. |
//! | `LeaderAfterConflict` | On the leader, which now accepts large reads and `PUBLISH` | It declines, because the transaction uses the state of its client's node. |
//! | `Local` | On this node, with all retries | Never. |
//!
//! A transaction's [`Affinity`] chooses the first, the second or the last row as its start, and it
//! only moves down. A node that is not a follower goes straight to the last row. All rows share one
//! deadline.

use std::sync::atomic::Ordering;

use super::script_lookup::script_of;
use crate::{
    execution::operation::Operation,
    handler::{
        call::CommandCall,
        properties::{CommandFlag, CommandKind},
    },
    node::{client::ClientSettings, state::RespNode},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PlacementStep {
    Leader,
    LocalOnce,
    LeaderAfterConflict,
    Local,
}

/// The node that suits a transaction, as far as is known before it runs. If its commands differ,
/// the variant that is declared last takes precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Affinity {
    Leader,
    /// This node, unless that causes a conflict.
    LocalFirst,
    /// This node, because a command depends on its state.
    Local,
}

impl Affinity {
    /// Returns the node that suits a transaction. Affinities are ordered as `Leader`, `LocalFirst`
    /// and `Local`, so taking the maximum lets a single call that prefers this node prevail.
    pub(super) fn of(node: &RespNode, operations: &[Operation], client: &ClientSettings) -> Self {
        if operations.iter().any(Operation::watches_missing_key) {
            return Self::Local;
        }

        let expects_large_reads = client.has_large_reads
            && operations.iter().flat_map(Operation::calls).any(|call| !call.spec.writes());
        let prefers_this_node = expects_large_reads || is_tracked_locally(operations, client);
        let mut affinity = if operations.iter().any(Operation::may_write) && !prefers_this_node {
            Self::Leader
        } else {
            Self::LocalFirst
        };

        for operation in operations {
            for call in operation.calls() {
                affinity = affinity.max(Self::of_call(node, operation, call));
            }
        }
        affinity
    }

    fn of_call(node: &RespNode, operation: &Operation, call: &CommandCall) -> Self {
        let spec = call.spec;
        if spec.has(CommandFlag::Publishes) {
            return Self::LocalFirst;
        }

        // The effect of a queued `SELECT` depends on whether the `EXEC` succeeds.
        let is_queued_select = spec.has(CommandFlag::Selects) && operation.is_exec();
        if spec.has(CommandFlag::NodeLocal) || is_queued_select {
            return Self::Local;
        }

        match spec.kind {
            CommandKind::Session | CommandKind::Listing => Self::Local,
            CommandKind::Script if spec.has(CommandFlag::CallsFunction) => {
                Self::of_function(node, call)
            }
            CommandKind::Script => match script_of(&node.scripts, call) {
                // The script's last run called a command that depends on this node.
                Some(script) if script.hints.uses_node.load(Ordering::Relaxed) => Self::LocalFirst,
                Some(_) => Self::Leader,
                // The command must also add the script to this node's cache.
                None => Self::LocalFirst,
            },
            _ => Self::Leader,
        }
    }

    fn of_function(node: &RespNode, call: &CommandCall) -> Self {
        let catalog = node.functions.latest();
        match call.arguments.first().and_then(|name| catalog.function(name)) {
            Some(function) if function.hints.uses_node.load(Ordering::Relaxed) => Self::LocalFirst,
            // The leader reads the stored libraries itself, so this node need not know the function.
            _ => Self::Leader,
        }
    }
}

/// Returns whether the client's tracking needs facts that only a transaction on this node reports.
fn is_tracked_locally(operations: &[Operation], client: &ClientSettings) -> bool {
    if client.skips_own_writes() {
        return true;
    }

    let mut specs = operations.iter().flat_map(Operation::calls).map(|call| call.spec);
    client.tracks_reads()
        && specs.any(|spec| spec.is_cacheable() || spec.kind == CommandKind::Script)
}

/// Returns the step that follows `previous`, which has applied nothing.
pub(super) const fn next_placement(
    is_follower: bool,
    affinity: Affinity,
    previous: Option<PlacementStep>,
) -> PlacementStep {
    use PlacementStep::{Leader, LeaderAfterConflict, Local, LocalOnce};
    if !is_follower {
        return Local;
    }

    match affinity {
        Affinity::Local => Local,
        Affinity::Leader | Affinity::LocalFirst => match previous {
            None if matches!(affinity, Affinity::Leader) => Leader,
            None | Some(Leader) => LocalOnce,
            Some(LocalOnce) => LeaderAfterConflict,
            Some(LeaderAfterConflict | Local) => Local,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::{PlacementStep::*, *};

    /// Returns the steps of a transaction on a node that is a follower for the first `steps`.
    fn path(affinity: Affinity, steps: usize) -> Vec<PlacementStep> {
        let mut path = Vec::new();
        while path.last() != Some(&Local) {
            path.push(next_placement(path.len() < steps, affinity, path.last().copied()));
        }
        path
    }

    #[test]
    fn transaction_moves_down_the_table_until_its_node_stops_being_a_follower() {
        for (affinity, on_follower) in [
            (Affinity::Leader, &[Leader, LocalOnce, LeaderAfterConflict][..]),
            (Affinity::LocalFirst, &[LocalOnce, LeaderAfterConflict]),
            (Affinity::Local, &[]),
        ] {
            for steps in 0..6 {
                let expected = [&on_follower[..steps.min(on_follower.len())], &[Local]].concat();
                assert_eq!(path(affinity, steps), expected, "{affinity:?}, {steps}");
            }
        }
    }
}
