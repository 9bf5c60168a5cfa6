//! Checks the readiness of the other nodes in the background, so that the health endpoint can
//! report it without waiting. No other requests are sent to those nodes.

use std::time::Duration;

use kvstore_client::{Client, ClientError};
use kvstore_service::{NodeState, OtherNodes, StoreState};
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
    for (at, client) in clients.into_iter().enumerate() {
        tokio::spawn(probe_loop(nodes.clone(), at, client));
    }
    nodes
}

/// Probes one node periodically, with at most one request in flight.
async fn probe_loop(nodes: OtherNodes, at: usize, client: Client) {
    let mut ticks = interval(Duration::from_millis(OTHER_NODE_PROBE_INTERVAL_MS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let (state, reason) = probe(&client).await;
        let before = nodes.record(at, state);
        let (node, state_name) = (client.url(), state.as_str());
        if state.can_serve() && !before.can_serve() {
            tracing::info!(node, state = state_name, "another node is ready");
        } else if !state.can_serve() && (before.can_serve() || before == NodeState::NotProbed) {
            tracing::warn!(node, state = state_name, reason, "another node is not ready");
        }
    }
}

async fn probe(client: &Client) -> (NodeState, String) {
    let result =
        timeout(Duration::from_millis(OTHER_NODE_PROBE_TIMEOUT_MS), client.readiness()).await;
    match result {
        Ok(Ok(readiness)) => match StoreState::from_name(&readiness.state) {
            Some(state) if !readiness.ready && NodeState::Reported(state).can_serve() => (
                NodeState::Reported(StoreState::Unreachable),
                "the node's database read timed out".into(),
            ),
            Some(state) if readiness.ready == NodeState::Reported(state).can_serve() => {
                (NodeState::Reported(state), "reported by the node".into())
            }
            _ => (
                NodeState::Foreign,
                format!("the node reported the unexpected state {:?}", readiness.state),
            ),
        },
        Ok(Err(error @ (ClientError::Connect { .. } | ClientError::Interrupted { .. }))) => {
            (NodeState::Unresponsive, error.to_string())
        }
        Ok(Err(error)) => (NodeState::Foreign, error.to_string()),
        Err(_) => (NodeState::Unresponsive, "the request timed out".into()),
    }
}
