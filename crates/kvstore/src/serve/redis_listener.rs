//! The optional listener for the Redis protocol. It shares the connection limit, certificate and
//! drain timeout with the HTTP listener.

use kvstore_api::ServeOptions;
use kvstore_resp::{ListenerOptions, ListenerTls, RespSettings};
use kvstore_service::Service;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::settings::ServerSettings;

/// Serves the listener, if there is one, until `stop` is canceled. Returns the number of
/// connections that were closed forcibly.
pub(crate) fn serve(
    listener: Option<TcpListener>,
    settings: &ServerSettings,
    service: &Service,
    http: &ServeOptions,
    stop: &CancellationToken,
) -> impl Future<Output = usize> + use<> {
    let tls = http
        .tls
        .clone()
        .map(|config| ListenerTls { config, handshake_timeout: http.header_timeout });
    let options = ListenerOptions { connections: http.connections.clone(), drain: http.drain, tls };
    let settings = RespSettings {
        protects_db0: settings.redis_protect_db0,
        #[cfg(feature = "mutants")]
        reads_before_sync: settings.mutant.as_deref() == Some("read-before-sync"),
    };
    let serving = listener.map(|listener| {
        kvstore_resp::serve(listener, service.clone(), settings, options, stop.clone())
    });
    async move { if let Some(serving) = serving { serving.await } else { 0 } }
}
