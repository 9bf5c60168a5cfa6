//! The optional listener for the Redis protocol. It shares the connection limit, certificate and
//! drain timeout with the HTTP listener.

use std::{net::SocketAddr, pin::Pin};

use kvstore_api::ServeOptions;
use kvstore_resp::{ListenerOptions, ListenerTls, RespServer, RespSettings};
use kvstore_service::Service;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::settings::ServerSettings;

/// Creates the Redis side of the node, which the HTTP API needs even if the listener is off.
pub(crate) fn server(
    settings: &ServerSettings,
    service: &Service,
    address: Option<SocketAddr>,
    http: &ServeOptions,
) -> RespServer {
    let resp_settings = RespSettings {
        protects_db0: settings.redis_protect_db0,
        connections_max: http.connections.max(),
    };
    RespServer::new(service.clone(), resp_settings, address)
}

/// Serves the listener, if there is one, until `release` is canceled, and its connections until
/// `stop` is canceled. Returns the number of connections that were closed forcibly.
pub(crate) fn serve(
    listener: Option<TcpListener>,
    server: RespServer,
    http: &ServeOptions,
    release: &CancellationToken,
    stop: &CancellationToken,
) -> impl Future<Output = usize> + use<> {
    let tls = http
        .tls
        .clone()
        .map(|config| ListenerTls { config, handshake_timeout: http.header_timeout });
    let options = ListenerOptions { connections: http.connections.clone(), drain: http.drain, tls };

    server.spawn_cluster_tasks(stop.clone());
    let serving: Pin<Box<dyn Future<Output = usize> + Send>> = match listener {
        Some(listener) => server.clone().listen(listener, options, release.clone(), stop.clone()),
        None => {
            let stopped = stop.clone().cancelled_owned();
            Box::pin(async {
                stopped.await;
                0
            })
        }
    };
    server.beside_other_nodes(serving)
}
