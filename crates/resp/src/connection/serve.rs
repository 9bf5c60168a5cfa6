//! Serves the Redis protocol on `kvstore-net` connections. `kvstore-net` accepts, limits and closes
//! the connections, and this module starts the main loop of each one.

use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    sync::{Arc, atomic::Ordering},
    task::Poll,
};

use futures_util::future::{BoxFuture, Either, FutureExt as _};
use kvstore_net::{
    AllowedRequests, ClientStream, CloseReason, ConnectionCloser, ConnectionPermit,
    ListenerOptions, ListenerProtocol, RequestTracker, accept, close_when_silent,
};
use kvstore_service::RejectionReason;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::main_loop::RespConnection;
use crate::{
    error::CommandError, limits::PIPELINE_PAUSE, node::client_activity::ClientActivity,
    server::RespServer,
};

impl RespServer {
    /// Serves connections until `release` is canceled. The server then closes the listener, ends
    /// blocking commands, and closes each connection with its next reply. Once `drain` is canceled
    /// too, it closes the remaining connections within the configured time limit. Returns the number
    /// of connections that were closed forcibly.
    // The future is boxed, because an `async fn` would be compiled again by each crate that awaits
    // it.
    pub fn listen(
        self,
        listener: TcpListener,
        options: ListenerOptions,
        release: CancellationToken,
        drain: CancellationToken,
    ) -> BoxFuture<'static, usize> {
        Box::pin(self.serve_connections(listener, options, release, drain))
    }

    async fn serve_connections(
        self,
        listener: TcpListener,
        options: ListenerOptions,
        release: CancellationToken,
        drain: CancellationToken,
    ) -> usize {
        let node = Arc::clone(&self.node);
        // The listener closes before the connections do. Otherwise a client could reconnect to
        // this process and conclude that the restart is over.
        let connections = accept(listener, self, options, release).await;
        node.is_stopping.store(true, Ordering::Relaxed);

        // Each wakeup makes the connections check whether they must close now.
        let wake_clients = async {
            loop {
                node.wake_clients();
                tokio::time::sleep(PIPELINE_PAUSE).await;
            }
        };
        tokio::select! {
            biased;
            never = wake_clients => never,
            aborted = drain.cancelled().then(|()| connections.drain()) => aborted,
        }
    }
}

impl ListenerProtocol for RespServer {
    // The memory of an idle connection is its task and this future. Tasks have a large alignment,
    // so boxing the future separately lets both fit into smaller allocator blocks.
    fn serve(
        &self,
        stream: ClientStream,
        permit: ConnectionPermit,
        allowed_requests: AllowedRequests,
        closer: &ConnectionCloser,
    ) -> impl Future<Output = ()> + Send {
        // At the connection limit, `kvstore-net` may admit a connection only for health probes.
        // The Redis protocol has no such probes, so the connection is rejected.
        if allowed_requests == AllowedRequests::Probes {
            return Either::Left(Box::pin(async move {
                let _permit = permit;
                closer.reject(stream, &self.overload_response()).await;
            }));
        }

        let tracker = RequestTracker::new(&permit);
        let mut connection = Box::new(RespConnection::new(&self.node, stream, &tracker));
        Either::Right(Box::pin(async move {
            // Run the main loop. Unless it ends with `Ok`, there are no last replies to wait for.
            {
                let activity = Arc::clone(&connection.client.activity);
                let serving = pin!(connection.serve(&tracker, closer));
                let mut serving = unless_killed(serving, activity, &tracker);

                // The callback for the start of a shutdown does nothing, because the main loop
                // checks `closer` itself.
                let CloseReason::Protocol(Ok(())) =
                    closer.drive(&permit, &tracker, &mut serving, |_| ()).await
                else {
                    return;
                };
            }

            // Let the client read its last replies. During a shutdown, wait only for a client that
            // is still sending a pipeline of writes, and only until that client falls silent.
            let RespConnection { socket, closing, .. } = &mut *connection;
            let pipeline = closing.pipeline();
            if closer.is_draining() && pipeline.may_have_written() && !pipeline.has_ended() {
                Box::pin(close_when_silent(socket.stream_to_close(), PIPELINE_PAUSE)).await;
            } else {
                // With an empty response, `reject` only closes the connection gracefully.
                Box::pin(closer.reject(socket.stream_to_close(), b"")).await;
            }
        }))
    }

    fn overload_response(&self) -> Vec<u8> {
        // Formatting the rejection counts and logs it, but the client gets the wording of Redis.
        let _counted = CommandError::from(RejectionReason::TooManyConnections).into_text();
        self.node.stats.rejected_connections.fetch_add(1, Ordering::Relaxed);
        b"-ERR max number of clients reached\r\n".into()
    }

    fn tls_required_response(&self) -> Vec<u8> {
        b"-ERR this port speaks TLS; connect with rediss://, or with redis-cli --tls\r\n".into()
    }

    fn stop_waiting(&self) {
        self.node.service.stop_watchers();
    }
}

/// Lets `CLIENT KILL` end a main loop, even one that is stuck in a command or a reply.
fn unless_killed(
    mut serving: Pin<&mut impl Future<Output = io::Result<()>>>,
    activity: Arc<ClientActivity>,
    tracker: &RequestTracker,
) -> impl Future<Output = io::Result<()>> + Unpin {
    poll_fn(move |cx| {
        if activity.is_killed() {
            tracker.state.report_drop(activity.kill_reason());
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        serving.as_mut().poll(cx)
    })
}
