//! The second listener, for Redis's protocol. It shares HTTP's connection limit, certificate and drain.

use kvstore_api::ServeOptions;
use kvstore_resp::{ListenerOptions, Tls};
use kvstore_service::Service;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Serves until `stop` is cancelled, where there is a listener. Gives the number of connections that were cut.
pub(crate) fn serve(
    listener: Option<TcpListener>,
    service: &Service,
    http: &ServeOptions,
    stop: &CancellationToken,
) -> impl Future<Output = usize> + use<> {
    let tls = http.tls.clone().map(|config| Tls { config, handshake_timeout: http.header_timeout });
    let options = ListenerOptions { connections: http.connections.clone(), drain: http.drain, tls };
    let serving = listener
        .map(|listener| kvstore_resp::serve(listener, service.clone(), options, stop.clone()));
    async move { if let Some(serving) = serving { serving.await } else { 0 } }
}
