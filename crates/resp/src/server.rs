//! The Redis side of a node. The Redis port and the HTTP API share it, so they see the same
//! scripts, cursors and subscribers.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use futures_util::future::BoxFuture;
use kvstore_service::Service;
use tokio_util::sync::CancellationToken;

use crate::{
    commands::COMMAND_TABLE,
    limits::DISCONNECT_CHECK_INTERVAL,
    node::{
        metrics::CommandMetrics,
        state::{RespNode, RespSettings},
    },
};

/// Runs Redis commands on one node. Cloning it is cheap.
#[derive(Clone)]
#[non_exhaustive]
pub struct RespServer {
    pub(crate) node: Arc<RespNode>,
}

impl RespServer {
    /// Creates the server. `address` is `None` if the Redis port is off.
    #[must_use]
    pub fn new(service: Service, settings: RespSettings, address: Option<SocketAddr>) -> Self {
        let address = address.unwrap_or_else(|| (Ipv4Addr::LOCALHOST, 0).into());
        let metrics = CommandMetrics::new(COMMAND_TABLE.specs.iter().map(|spec| spec.name));
        Self { node: Arc::new(RespNode::new(service, settings, address, metrics)) }
    }

    /// Serves the other cluster nodes in the background until `shutdown` is canceled.
    pub fn spawn_cluster_tasks(&self, shutdown: CancellationToken) {
        tokio::spawn(Arc::clone(&self.node).run_cluster_tasks(shutdown));
    }

    /// Awaits `serving`. Meanwhile, this announces the node to the others on its PostgreSQL database,
    /// and replies to their requests.
    pub fn beside_other_nodes<T: Send + 'static>(
        &self,
        serving: BoxFuture<'static, T>,
    ) -> BoxFuture<'static, T> {
        let node = Arc::clone(&self.node);
        Box::pin(async move {
            let result = tokio::select! {
                never = node.serve_database_peers() => never,
                result = serving => result,
            };

            node.presence.withdraw(&node).await;
            result
        })
    }

    /// Completes when no client is connected.
    pub async fn clients_gone(&self) {
        while !self.node.clients.lock().is_empty() {
            tokio::time::sleep(DISCONNECT_CHECK_INTERVAL).await;
        }
    }
}

/// Returns whether the command table has a command. As in `INFO commandstats`, a subcommand is
/// written like `client|list`.
#[must_use]
pub fn supports_command(name: &str) -> bool {
    let mut words = name.split('|').map(str::as_bytes);
    let Some((_, spec)) = words.next().and_then(|command| COMMAND_TABLE.find(command)) else {
        return false;
    };

    match (spec.options.subcommands, words.next()) {
        (Some(known), Some(subcommand)) => known.contains(subcommand),
        _ => true,
    }
}
