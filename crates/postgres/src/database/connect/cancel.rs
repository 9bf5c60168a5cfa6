//! Cancels the statement that a connection is running. Like libpq, this waits for the other side to
//! close the cancel connection, because PgBouncer can crash if the client disconnects first
//! (pgbouncer/pgbouncer#801).
//!
//! PostgreSQL receives a cancel request on a separate connection, and the `CancelToken` identifies
//! the session to cancel. The `AbortHandle` belongs to the task that drives the session's own
//! connection, so aborting that task closes the connection. `cancel_and_close` cancels at once,
//! whereas `cancel_if_stalled` first gives the statement time to finish.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpStream, UnixStream},
    task::AbortHandle,
    time::timeout,
};
use tokio_postgres::{CancelToken, config::Host, tls::MakeTlsConnect};

use super::{target::ConnectTarget, tls::PostgresTlsConnector};
use crate::database::limits::{
    DATABASE_CONNECT_MS_MAX, DATABASE_LOCK_MS_MAX, DATABASE_MIGRATION_POLL_MS,
};

/// Terminates a session that is abandoned during setup. The server does not notice a disconnect
/// while it waits for a lock, so such sessions would otherwise accumulate.
pub(crate) struct CancelOnDrop<'a> {
    /// The session's cancel token and its connection's task, until the guard is disarmed.
    session: Option<(CancelToken, AbortHandle)>,
    target: &'a ConnectTarget,
}

impl<'a> CancelOnDrop<'a> {
    pub(crate) const fn new(
        token: CancelToken,
        task: AbortHandle,
        target: &'a ConnectTarget,
    ) -> Self {
        Self { session: Some((token, task)), target }
    }

    /// Keeps the session.
    pub(crate) fn disarm(mut self) {
        self.session = None;
    }
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if let Some((token, task)) = self.session.take() {
            cancel_if_stalled(token, task, self.target.clone());
        }
    }
}

/// Lets the statement of a dropped client finish, after which the connection's task exits. If the
/// task outlives the lock timeout, the statement is canceled.
pub(crate) fn cancel_if_stalled(token: CancelToken, task: AbortHandle, target: ConnectTarget) {
    let Ok(runtime) = tokio::runtime::Handle::try_current() else { return task.abort() };

    runtime.spawn(async move {
        let deadline = Instant::now() + Duration::from_millis(DATABASE_LOCK_MS_MAX);
        while !task.is_finished() && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(DATABASE_MIGRATION_POLL_MS)).await;
        }

        if !task.is_finished() {
            cancel_and_close(token, task, target);
        }
    });
}

/// Cancels the connection's current statement and closes the connection.
pub(crate) fn cancel_and_close(token: CancelToken, task: AbortHandle, target: ConnectTarget) {
    let Ok(runtime) = tokio::runtime::Handle::try_current() else { return task.abort() };

    runtime.spawn(async move {
        let limit = Duration::from_millis(DATABASE_CONNECT_MS_MAX);
        // If the cancel request fails, the statement timeout ends the statement. Keep the
        // connection open until the cancel request has finished, because a pooler forgets the
        // cancel key when the connection closes.
        let _ = timeout(limit, cancel(&token, target)).await;
        task.abort();
    });
}

/// Sends a cancel request for the connection's statement. If this fails, the statement timeout ends
/// the statement.
async fn cancel(token: &CancelToken, target: ConnectTarget) {
    // The port is only used if there is a single host.
    let port = target.port(0);
    let tls = target.tls;

    match (target.hosts.as_slice(), target.addresses.as_slice()) {
        ([Host::Tcp(name)], []) => {
            if let Ok(stream) = TcpStream::connect((name.as_str(), port)).await {
                send(token, stream, tls, name).await;
            }
        }
        ([Host::Unix(socket_dir)], []) => {
            let socket = socket_dir.join(format!(".s.PGSQL.{port}"));
            if let Ok(stream) = UnixStream::connect(socket).await {
                send(token, stream, tls, "").await;
            }
        }
        // With several hosts, only `tokio_postgres` knows which one the connection uses.
        _ => drop(token.cancel_query(tls).await),
    }
}

async fn send<S>(token: &CancelToken, stream: S, mut tls: PostgresTlsConnector, host: &str)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let Ok(tls) = MakeTlsConnect::<WaitForPeerClose<S>>::make_tls_connect(&mut tls, host);
    drop(token.cancel_query_raw(WaitForPeerClose(stream), tls).await);
}

/// A stream whose shutdown waits until the other side has closed it.
struct WaitForPeerClose<S>(S);

impl<S: AsyncRead + Unpin> AsyncRead for WaitForPeerClose<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for WaitForPeerClose<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Discard whatever the peer sends, until an empty read shows that it has closed the stream.
        loop {
            let mut scratch = [0; 64];
            let mut buffer = ReadBuf::new(&mut scratch);
            ready!(Pin::new(&mut self.0).poll_read(cx, &mut buffer))?;
            if buffer.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kvstore_testkit::PostgresServer;
    use tokio_postgres::error::SqlState;

    use super::*;
    use crate::database::{config::PostgresConfig, connect::target::EstablishedConnection};

    #[tokio::test]
    async fn cancel_request_goes_to_the_worker_and_not_to_the_coordinator() {
        let (worker, dir) = (PostgresServer::shared().unwrap(), tempfile::tempdir().unwrap());
        let coordinator = format!("host={} user=postgres", dir.path().display());
        let config = PostgresConfig::from_url(&coordinator).unwrap();
        let target = config.target.for_server("127.0.0.1", worker.port()).unwrap();
        let EstablishedConnection { client, driver, .. } = target.connect().await.unwrap();
        tokio::spawn(driver);

        // A request that arrives before the statement has no effect.
        let cancel_repeatedly = async {
            loop {
                cancel(&client.cancel_token(), target.clone()).await;
                kvstore_testkit::pause().await;
            }
        };
        let result = tokio::select! {
            result = client.batch_execute("SELECT pg_sleep(30)") => result,
            never = cancel_repeatedly => never,
        };
        assert_eq!(result.unwrap_err().code(), Some(&SqlState::QUERY_CANCELED));
    }
}
