//! Checks the readiness of the other nodes in the background, so that the health endpoint can
//! report it without waiting. No other requests are sent to those nodes.

use std::time::Duration;

use kvstore_client::{Client, ClientError, Readiness};
use kvstore_service::{NodeProbeState, OtherNodes, StoreState};
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::limits::{OTHER_NODE_PROBE_INTERVAL_MS, OTHER_NODE_PROBE_TIMEOUT_MS};

/// Spawns one task per node that probes it until the runtime shuts down, and returns the shared
/// results.
pub(crate) fn spawn_probes(clients: Vec<Client>) -> OtherNodes {
    if clients.is_empty() {
        return OtherNodes::default();
    }

    tracing::info!(
        others = clients.len(),
        "REPLICA_NODES is only used for health checks, because PostgreSQL, not kvstore, \
         replicates the data"
    );

    let nodes =
        OtherNodes::new(clients.iter().map(|client| format!("{}/kv-store/v1", client.url())));
    for (node_index, client) in clients.into_iter().enumerate() {
        tokio::spawn(probe_loop(nodes.clone(), node_index, client));
    }
    nodes
}

/// Probes one node periodically, with at most one request in flight.
async fn probe_loop(nodes: OtherNodes, node_index: usize, client: Client) {
    let mut ticks = interval(Duration::from_millis(OTHER_NODE_PROBE_INTERVAL_MS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        ticks.tick().await;
        let (state, reason) = probe(&client).await;
        let before = nodes.record(node_index, state);
        log_transition(&client, before, state, &reason);
    }
}

/// Logs the result of a node's first probe, and every later change of its readiness.
fn log_transition(client: &Client, before: NodeProbeState, after: NodeProbeState, reason: &str) {
    let node = client.url();
    let state = after.as_str();
    let is_first_probe = before == NodeProbeState::NotProbed;
    let has_changed = after.can_serve() != before.can_serve();
    if !is_first_probe && !has_changed {
        return;
    }

    if after.can_serve() {
        tracing::info!(node, state, "another node is ready");
    } else {
        tracing::warn!(node, state, reason, "another node is not ready");
    }
}

/// Returns the state of a node and the reason for it.
async fn probe(client: &Client) -> (NodeProbeState, String) {
    let result =
        timeout(Duration::from_millis(OTHER_NODE_PROBE_TIMEOUT_MS), client.readiness()).await;

    match result {
        Ok(Ok(readiness)) => interpret_response(&readiness),
        Ok(Err(error @ (ClientError::Connect { .. } | ClientError::Interrupted { .. }))) => {
            (NodeProbeState::Unresponsive, error.to_string())
        }
        Ok(Err(error)) => (NodeProbeState::Foreign, error.to_string()),
        Err(_) => (NodeProbeState::Unresponsive, "the request timed out".into()),
    }
}

/// Returns the state and the reason for a node that responded. A response that kvstore would never
/// send makes the node `Foreign`, which means that some other program is at its address.
fn interpret_response(readiness: &Readiness) -> (NodeProbeState, String) {
    if let Some(state) = StoreState::from_name(&readiness.state) {
        let reported = NodeProbeState::Reported(state);
        if readiness.ready == reported.can_serve() {
            return (reported, "reported by the node".into());
        }

        // The store's state is healthy, but the node's own test read did not complete.
        if !readiness.ready {
            let unreachable = NodeProbeState::Reported(StoreState::Unreachable);
            return (unreachable, "the node's database read timed out".into());
        }
    }

    let reason = format!("the node reported the unexpected state {:?}", readiness.state);
    (NodeProbeState::Foreign, reason)
}
