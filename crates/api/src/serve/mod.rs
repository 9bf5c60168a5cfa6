//! Serves HTTP connections. This module drives hyper directly because `axum::serve` sets no
//! timeouts, no `TCP_NODELAY`, and no connection limit.
//!
//! hyper responds to malformed HTTP itself, with a status and no body. If a request has both
//! `Transfer-Encoding` and `Content-Length`, hyper ignores the length and closes the connection
//! after the response (RFC 9112, 6.1), which prevents request smuggling.
//!
//! `kvstore-net` is responsible for accepting, limiting and closing connections.

mod options;
mod protocol;

use std::io;

use futures_util::future::BoxFuture;
use kvstore_net::{ListenerOptions, ListenerTls, listen};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

pub use self::options::ServeOptions;
use self::protocol::HttpProtocol;
use crate::app::HttpApp;

/// Serves requests until `shutdown` is canceled, and then drains connections for up to
/// `options.drain`. Returns the number of connections that had to be closed forcibly.
///
/// # Errors
/// Fails if the listener is unusable.
// This returns a boxed future because an `async fn` would be compiled again in every crate that
// awaits it, together with all the handlers that it calls.
pub fn serve(
    listener: TcpListener,
    app: HttpApp,
    options: ServeOptions,
    shutdown: CancellationToken,
) -> BoxFuture<'static, io::Result<usize>> {
    // The TLS handshake has the same timeout as the request headers.
    let tls = options
        .tls
        .clone()
        .map(|config| ListenerTls { config, handshake_timeout: options.header_timeout });
    let listener_options =
        ListenerOptions { connections: options.connections.clone(), drain: options.drain, tls };

    Box::pin(async move {
        Ok(listen(listener, HttpProtocol::new(app, &options), listener_options, shutdown).await)
    })
}
