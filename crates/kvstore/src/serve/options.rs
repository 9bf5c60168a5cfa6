//! Translates the settings into the options of the service and the HTTP server.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use kvstore_api::{ApiOptions, ConnectionLimit, ServeOptions};
use kvstore_service::{CollectionSettings, ServiceLimits};
use kvstore_storage::MemoryPlan;

use crate::{
    resources,
    settings::{ServerSettings, local_client_address},
};

pub(super) fn serve_options(settings: &ServerSettings) -> ServeOptions {
    let max_connections = resources::connections_max(settings.connections_max());
    ServeOptions {
        connections: ConnectionLimit::new(max_connections),
        drain: Duration::from_millis(settings.drain_ms),
        ..ServeOptions::default()
    }
}

pub(super) fn service_limits(settings: &ServerSettings, http: &ServeOptions) -> ServiceLimits {
    // Limit watchers to half of the connections, so that the rest remain free for short requests.
    let watchers_max = http.connections.max() / 2;
    ServiceLimits {
        value_bytes_max: settings.max_value_bytes,
        body_bytes_max: settings.max_body_bytes,
        watchers_max,
        time: settings.time_limits(),
        ..ServiceLimits::default()
    }
}

pub(super) fn collection_settings(settings: &ServerSettings) -> CollectionSettings {
    let mut collections = CollectionSettings {
        hash_document_bytes_max: settings.hash_document_max_kb.saturating_mul(1 << 10),
        shared_pages_bytes: MemoryPlan::from_mb(settings.memory_mb).shared_pages,
        ..CollectionSettings::default()
    };

    if let Some(bytes) = settings.collection_page_bytes {
        collections.page_bytes = bytes.into();
    }
    if let Some(millis) = settings.collect_every_ms {
        collections.collect_every = Duration::from_millis(millis.into());
    }
    collections
}

pub(super) fn api_options(
    settings: &ServerSettings,
    address: SocketAddr,
    render_metrics: Arc<dyn Fn() -> String + Send + Sync>,
) -> ApiOptions {
    let node_url = settings.node_url.clone().unwrap_or_else(|| {
        format!("{}://{}/kv-store/v1", settings.tls.scheme(), local_client_address(address))
    });

    ApiOptions {
        allowed_hosts: settings.allowed_hosts.clone(),
        listen: address,
        redis_uses_tls: settings.tls.scheme() == "https",
        accepts_calls: !settings.disable_calls,
        cors_origins: settings.cors_origins.clone(),
        node_url,
        render_metrics,
        ..ApiOptions::default()
    }
}
