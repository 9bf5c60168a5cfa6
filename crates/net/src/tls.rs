//! Performs a listener's TLS handshakes, each on the task of its connection.
//!
//! This module does not load certificates. `ListenerTls` supplies the configuration for each new
//! connection.

use std::{io, pin::pin, sync::Arc, time::Duration};

use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, rustls::ServerConfig};

use crate::{
    closer::{CloseReason, ConnectionCloser},
    connection_limit::ConnectionPermit,
    request_tracker::RequestTracker,
    stream::ClientStream,
};

/// The first byte that a TLS client sends (RFC 8446, section 5.1).
const HANDSHAKE_RECORD: u8 = 0x16;

/// Returns the configuration for a new connection. It is called for each connection, so that the
/// certificate can be replaced.
pub type TlsConfig = Arc<dyn Fn() -> Arc<ServerConfig> + Send + Sync>;

/// The TLS settings of a listener.
#[derive(Clone)]
pub struct ListenerTls {
    /// Supplies the certificate and private key.
    pub config: TlsConfig,
    pub handshake_timeout: Duration,
}

/// The outcome of a handshake.
pub(crate) enum HandshakeOutcome {
    Done(ClientStream),
    /// The client is not using TLS.
    Plain(TcpStream),
    /// The client disconnected before sending anything, or the server closed the connection.
    Closed,
    Failed(io::Error),
}

impl ListenerTls {
    /// Performs the handshake with a client. The connection counts as idle during the handshake, so
    /// it can be evicted.
    pub(crate) async fn accept(
        &self,
        stream: TcpStream,
        permit: &ConnectionPermit,
        closer: &ConnectionCloser,
    ) -> HandshakeOutcome {
        let mut handshake = pin!(async {
            tokio::select! {
                biased;
                done = self.perform_handshake(stream) => done.unwrap_or_else(HandshakeOutcome::Failed),
                () = tokio::time::sleep(self.handshake_timeout) => HandshakeOutcome::Failed(io::ErrorKind::TimedOut.into()),
                () = closer.drain.token.cancelled() => HandshakeOutcome::Closed,
            }
        });

        // `drive` is only needed for eviction. The handshake ends itself when a drain starts, so
        // the callback for a drain does nothing.
        let tracker = RequestTracker::new(permit);
        match closer.drive(permit, &tracker, &mut handshake, |_| ()).await {
            CloseReason::Protocol(outcome) => outcome,
            CloseReason::Evicted | CloseReason::Aborted => HandshakeOutcome::Closed,
        }
    }

    async fn perform_handshake(&self, stream: TcpStream) -> io::Result<HandshakeOutcome> {
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Ok(HandshakeOutcome::Closed);
        }
        if first != [HANDSHAKE_RECORD] {
            return Ok(HandshakeOutcome::Plain(stream));
        }

        let stream = TlsAcceptor::from((self.config)()).accept(stream).await?;
        Ok(HandshakeOutcome::Done(ClientStream::Tls(Box::new(stream))))
    }
}
