//! Predicts from its commands whether a transaction should start on the leader or on the node of
//! its client. `placement.rs` turns that prediction into a sequence of steps.

use std::sync::atomic::Ordering;

use crate::{
    execution::{forwarding::placement::Affinity, operation::Operation},
    handler::{
        call::CommandCall,
        properties::{CommandFlag, CommandKind},
    },
    node::{client::ClientSettings, state::RespNode},
};

impl RespNode {
    /// Returns the node that suits a transaction. Affinities are ordered as `Leader`, `LocalFirst`
    /// and `Local`, so taking the maximum lets a single call that prefers this node prevail.
    pub(super) fn affinity(&self, operations: &[Operation], client: &ClientSettings) -> Affinity {
        let expects_large_reads = client.has_large_reads
            && operations.iter().flat_map(Operation::calls).any(|call| !call.spec.writes());
        let prefers_this_node = expects_large_reads || is_tracked_locally(operations, client);
        let mut affinity = if operations.iter().any(Operation::may_write) && !prefers_this_node {
            Affinity::Leader
        } else {
            Affinity::LocalFirst
        };

        for operation in operations {
            for call in operation.calls() {
                affinity = affinity.max(self.affinity_of_call(operation, call));
            }
        }
        affinity
    }

    fn affinity_of_call(&self, operation: &Operation, call: &CommandCall) -> Affinity {
        let spec = call.spec;
        if spec.has(CommandFlag::Publishes) {
            return Affinity::LocalFirst;
        }

        // The effect of a queued `SELECT` depends on whether the `EXEC` succeeds.
        let is_queued_select = spec.has(CommandFlag::Selects) && operation.is_exec();
        if spec.has(CommandFlag::NodeLocal) || is_queued_select {
            return Affinity::Local;
        }

        match spec.kind {
            CommandKind::Session | CommandKind::Listing => Affinity::Local,
            CommandKind::Script if spec.has(CommandFlag::CallsFunction) => {
                self.affinity_of_function(call)
            }
            CommandKind::Script => match self.script_of(call) {
                // The script's last run called a command that depends on this node.
                Some(script) if script.hints.uses_node.load(Ordering::Relaxed) => {
                    Affinity::LocalFirst
                }
                Some(_) => Affinity::Leader,
                // The command must also add the script to this node's cache.
                None => Affinity::LocalFirst,
            },
            _ => Affinity::Leader,
        }
    }

    fn affinity_of_function(&self, call: &CommandCall) -> Affinity {
        let catalog = self.functions.latest();
        match call.arguments.first().and_then(|name| catalog.function(name)) {
            Some(function) if function.hints.uses_node.load(Ordering::Relaxed) => {
                Affinity::LocalFirst
            }
            // The leader reads the stored libraries itself, so this node need not know the function.
            _ => Affinity::Leader,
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
