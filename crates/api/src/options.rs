//! The API's settings, which the server crate resolves from its configuration.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use kvstore_service::RedisCommandRunner;

use crate::{
    limits::{BODY_IDLE_TIMEOUT_MS_DEFAULT, BODY_TIMEOUT_MS_DEFAULT},
    peer_upgrade::PeerConnectionHandler,
};

/// The settings that the API needs in addition to the service.
#[derive(Clone)]
pub struct ApiOptions {
    /// The hosts that requests may be addressed to, with optional ports. Loopback and the listen
    /// address are always allowed.
    pub allowed_hosts: Vec<String>,
    /// The address that the server listens on.
    pub listen: SocketAddr,
    /// The address on which the server serves the Redis protocol, for the landing page.
    pub redis_listen: Option<SocketAddr>,
    /// Whether `redis_listen` requires TLS. This cannot be inferred from the scheme of `node_url`,
    /// which may be the URL of a proxy.
    pub redis_uses_tls: bool,
    /// Runs the commands that are sent to `/redis/`. Without it, those requests get 501.
    pub redis_commands: Option<Arc<dyn RedisCommandRunner>>,
    /// Whether `/calls/` is served. Otherwise, it gets 404.
    pub accepts_calls: bool,
    /// The origins whose pages may read responses. An empty list disables CORS, and `*` allows
    /// every origin.
    pub cors_origins: Vec<String>,
    /// The URL at which clients reach this node, including the base path.
    pub node_url: String,
    /// Renders the metrics in the Prometheus text format.
    pub render_metrics: Arc<dyn Fn() -> String + Send + Sync>,
    /// Accepts peer connections if this node is a cluster member.
    pub peer_handler: Option<PeerConnectionHandler>,
    /// The time within which the next part of a request body must arrive.
    pub body_idle_timeout: Duration,
    /// The timeout for receiving an entire request body.
    pub body_timeout: Duration,
}

impl ApiOptions {
    /// Returns the scheme of `node_url`, which is also assumed for URLs of other nodes and pages.
    pub(crate) fn scheme(&self) -> &'static str {
        if self.node_url.starts_with("https:") { "https" } else { "http" }
    }
}

impl Default for ApiOptions {
    fn default() -> Self {
        Self {
            allowed_hosts: Vec::new(),
            listen: SocketAddr::from(([127, 0, 0, 1], 8000)),
            redis_listen: None,
            redis_uses_tls: false,
            redis_commands: None,
            accepts_calls: true,
            cors_origins: Vec::new(),
            node_url: "http://127.0.0.1:8000/kv-store/v1".to_owned(),
            render_metrics: Arc::new(String::new),
            peer_handler: None,
            body_idle_timeout: Duration::from_millis(BODY_IDLE_TIMEOUT_MS_DEFAULT),
            body_timeout: Duration::from_millis(BODY_TIMEOUT_MS_DEFAULT),
        }
    }
}
