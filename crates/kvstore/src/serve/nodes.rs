//! Health checks of the other nodes, in the background, so that health can tell without waiting. Nothing else is sent to them.

use std::time::Duration;

use kvstore_client::{Client, ClientError};
use kvstore_service::{NodeState, OtherNodes, StoreState};
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::limits::{OTHER_NODE_PROBE_INTERVAL_MS, OTHER_NODE_PROBE_TIMEOUT_MS};

/// The other nodes, each asked by a task of its own for as long as the runtime lives.
pub(crate) fn spawn_probes(clients: Vec<Client>) -> OtherNodes {
    if clients.is_empty() {
        return OtherNodes::default();
    }
    tracing::info!(
        others = clients.len(),
        "PostgreSQL replicates the data, and kvstore nothing: the nodes of REPLICA_NODES are only asked for their health"
    );
    let nodes =
        OtherNodes::new(clients.iter().map(|client| format!("{}/kv-store/v1", client.url())));
    for (at, client) in clients.into_iter().enumerate() {
        tokio::spawn(probe_loop(nodes.clone(), at, client));
    }
    nodes
}

/// Asks one node, for ever. It is never asked twice at a time.
async fn probe_loop(nodes: OtherNodes, at: usize, client: Client) {
    let mut ticks = interval(Duration::from_millis(OTHER_NODE_PROBE_INTERVAL_MS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let (state, reason) = probe(&client).await;
        let before = nodes.record(at, state);
        let (node, state_name) = (client.url(), state.as_str());
        if state.can_serve() && !before.can_serve() {
            tracing::info!(node, state = state_name, "another node can serve");
        } else if !state.can_serve() && (before.can_serve() || before == NodeState::NotProbed) {
            tracing::warn!(node, state = state_name, reason, "another node can't serve");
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
                "it could not read from its database in time".into(),
            ),
            Some(state) if readiness.ready == NodeState::Reported(state).can_serve() => {
                (NodeState::Reported(state), "its own word".into())
            }
            _ => (NodeState::Foreign, format!("it says {:?}", readiness.state)),
        },
        Ok(Err(error @ (ClientError::Connect { .. } | ClientError::Interrupted { .. }))) => {
            (NodeState::Unresponsive, error.to_string())
        }
        Ok(Err(error)) => (NodeState::Foreign, error.to_string()),
        Err(_) => (NodeState::Unresponsive, "it does not answer in time".into()),
    }
}
