//! TLS handshakes of a listener, each on the task of its connection.
//!
//! Certificates and their files are not known here: `Tls` gives the settings for the next connection.

use std::{io, pin::pin, sync::Arc, time::Duration};

use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, rustls::ServerConfig};

use crate::{
    closer::{CloseReason, ConnectionCloser},
    connection_limit::ConnectionPermit,
    request_tracker::RequestTracker,
    stream::Stream,
};

/// The first byte that a TLS client sends (RFC 8446, 5.1).
const HANDSHAKE_RECORD: u8 = 0x16;

/// Gives the settings for the next connection, so that a certificate can be replaced.
pub type TlsConfig = Arc<dyn Fn() -> Arc<ServerConfig> + Send + Sync>;

/// How a listener speaks TLS.
#[derive(Clone)]
pub struct Tls {
    /// Certificate and key.
    pub config: TlsConfig,
    pub handshake_timeout: Duration,
}

/// How a handshake ended.
pub(crate) enum Handshake {
    Done(Stream),
    /// The client does not speak TLS.
    Plain(TcpStream),
    /// The connection has gone before anything was said, or is not wanted any more.
    Closed,
    Failed(io::Error),
}

impl Tls {
    /// Shakes hands with a client. Meanwhile its connection is idle, and can be evicted.
    pub(crate) async fn accept(
        &self,
        stream: TcpStream,
        permit: &ConnectionPermit,
        closer: &ConnectionCloser,
    ) -> Handshake {
        let mut handshake = pin!(async {
            tokio::select! {
                biased;
                done = self.perform_handshake(stream) => done.unwrap_or_else(Handshake::Failed),
                () = tokio::time::sleep(self.handshake_timeout) => Handshake::Failed(io::ErrorKind::TimedOut.into()),
                () = closer.drain.token.cancelled() => Handshake::Closed,
            }
        });
        match closer.drive(permit, &RequestTracker::new(permit), &mut handshake, |_| ()).await {
            CloseReason::Protocol(outcome) => outcome,
            CloseReason::Evicted | CloseReason::Aborted => Handshake::Closed,
        }
    }

    async fn perform_handshake(&self, stream: TcpStream) -> io::Result<Handshake> {
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Ok(Handshake::Closed);
        }
        if first != [HANDSHAKE_RECORD] {
            return Ok(Handshake::Plain(stream));
        }
        let stream = TlsAcceptor::from((self.config)()).accept(stream).await?;
        Ok(Handshake::Done(Stream::Tls(Box::new(stream))))
    }
}
