//! `ApiOptions`: the settings of the API, resolved by the server.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use crate::{
    limits::{BODY_IDLE_TIMEOUT_MS_DEFAULT, BODY_TIMEOUT_MS_DEFAULT},
    peer_upgrade::PeerConnectionHandler,
};

/// What the API needs beside the service.
#[derive(Clone)]
pub struct ApiOptions {
    /// Hosts, with or without a port, that a request may be addressed to, beside loopback and the listen address.
    pub allowed_hosts: Vec<String>,
    /// The address that the server listens on.
    pub listen: SocketAddr,
    /// Origins whose pages may read answers; empty switches CORS off, `*` admits all.
    pub cors_origins: Vec<String>,
    /// The URL under which clients reach this node, with the base path.
    pub node_url: String,
    /// Renders the metrics as Prometheus text.
    pub render_metrics: Arc<dyn Fn() -> String + Send + Sync>,
    /// Takes connections of other nodes, where this one is of a cluster.
    pub peer_handler: Option<PeerConnectionHandler>,
    /// Time in which a further part of a body must arrive.
    pub body_idle_timeout: Duration,
    /// Time for a whole body.
    pub body_timeout: Duration,
}

impl ApiOptions {
    /// How the URL of another server or page begins that is spoken to as this one is.
    pub(crate) fn scheme(&self) -> &'static str {
        if self.node_url.starts_with("https:") { "https" } else { "http" }
    }
}

impl Default for ApiOptions {
    fn default() -> Self {
        Self {
            allowed_hosts: Vec::new(),
            listen: SocketAddr::from(([127, 0, 0, 1], 8000)),
            cors_origins: Vec::new(),
            node_url: "http://127.0.0.1:8000/kv-store/v1".to_owned(),
            render_metrics: Arc::new(String::new),
            peer_handler: None,
            body_idle_timeout: Duration::from_millis(BODY_IDLE_TIMEOUT_MS_DEFAULT),
            body_timeout: Duration::from_millis(BODY_TIMEOUT_MS_DEFAULT),
        }
    }
}
