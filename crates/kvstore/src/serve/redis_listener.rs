//! The optional listener for the Redis protocol. It shares the connection limit, certificate and
//! drain timeout with the HTTP listener.

use kvstore_api::ServeOptions;
use kvstore_resp::{ListenerOptions, ListenerTls};
use kvstore_service::Service;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Serves the listener, if there is one, until `stop` is canceled. Returns the number of
/// connections that were closed forcibly.
pub(crate) fn serve(
    listener: Option<TcpListener>,
    service: &Service,
    http: &ServeOptions,
    stop: &CancellationToken,
) -> impl Future<Output = usize> + use<> {
    let tls = http
        .tls
        .clone()
        .map(|config| ListenerTls { config, handshake_timeout: http.header_timeout });
    let options = ListenerOptions { connections: http.connections.clone(), drain: http.drain, tls };
    let serving = listener
        .map(|listener| kvstore_resp::serve(listener, service.clone(), options, stop.clone()));
    async move { if let Some(serving) = serving { serving.await } else { 0 } }
}
