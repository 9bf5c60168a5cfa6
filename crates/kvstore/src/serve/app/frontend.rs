//! Serves HTTP and Redis clients, and stops serving them gracefully after a shutdown signal.
//!
//! `drain` is the duration in `--drain-ms`. A graceful stop has these steps:
//!
//! 1. The node reports that it is not ready, but keeps serving.
//! 2. If a load balancer probes the node, the Redis listener closes after half of `drain`, so that
//!    its clients move to other nodes. Ctrl-C skips this step.
//! 3. All listeners close, and the connections get `drain` to finish.

use std::{convert::Infallible, io, time::Duration};

use kvstore_api::{HttpApp, ServeOptions};
use kvstore_resp::RespServer;
use kvstore_service::Service;
use kvstore_storage::Store;
use tokio_util::sync::CancellationToken;

use crate::serve::{redis_listener, shutdown::Shutdown, socket::Listeners};

/// The components that are only needed while clients are being served.
pub(super) struct Frontend {
    pub(super) service: Service,
    pub(super) redis: RespServer,
    pub(super) listeners: Listeners,
    pub(super) options: ServeOptions,
}

impl Frontend {
    /// Serves clients until `stop` is canceled and the connections have drained. Returns the number
    /// of connections that were closed forcibly.
    ///
    /// A signal requests `shutdown`, which leads to `stop`. The caller may also cancel `stop`
    /// itself.
    pub(super) fn serve(
        self,
        app: &HttpApp,
        store: &dyn Store,
        shutdown: &Shutdown,
        stop: &CancellationToken,
    ) -> impl Future<Output = io::Result<usize>> {
        let Self { service, redis, listeners, options } = self;
        let drain = options.drain;

        let close_redis_listener = stop.child_token();
        let serving_redis = redis_listener::serve(
            listeners.redis,
            redis.clone(),
            &options,
            &close_redis_listener,
            stop,
        );

        async move {
            let serving = async {
                let serving_http =
                    kvstore_api::serve(listeners.http, app.clone(), options, stop.clone());
                tokio::join!(serving_http, serving_redis)
            };
            let graceful_stop = GracefulStop {
                app,
                redis: &redis,
                service: &service,
                store,
                drain,
                close_redis_listener: &close_redis_listener,
                stop,
            };

            tokio::select! {
                (http_aborted, redis_aborted) = serving => Ok(http_aborted? + redis_aborted),
                never = graceful_stop.run_after(shutdown) => match never {},
            }
        }
    }
}

/// The components that take part in a graceful stop.
struct GracefulStop<'a> {
    app: &'a HttpApp,
    redis: &'a RespServer,
    service: &'a Service,
    store: &'a dyn Store,
    drain: Duration,
    /// Closes only the Redis listener.
    close_redis_listener: &'a CancellationToken,
    /// Closes all listeners and starts draining the connections.
    stop: &'a CancellationToken,
}

impl GracefulStop<'_> {
    /// Waits for `shutdown` and then stops the listeners. Never returns, because serving ends only
    /// when the connections have drained.
    async fn run_after(&self, shutdown: &Shutdown) -> Infallible {
        shutdown.requested.cancelled().await;

        let is_probed_by_load_balancer = self.app.mark_not_ready();
        // The other nodes' clients must not depend on this node while it drains.
        if let Some(cluster) = self.store.cluster() {
            cluster.resign().await;
        }
        if is_probed_by_load_balancer && !shutdown.is_ctrl_c() {
            self.leave_load_balancer().await;
        }

        self.stop.cancel();
        self.reject_late_writes().await;
        std::future::pending().await
    }

    /// Keeps serving until the load balancer has had time to take this node out of rotation, and
    /// then lets the Redis clients move to other nodes.
    async fn leave_load_balancer(&self) {
        let grace_period = self.drain / 2;
        tracing::info!(
            seconds = grace_period.as_secs_f32(),
            "returning 503 from /readyz and continuing to serve until the load balancer has had \
             time to remove this node"
        );
        tokio::time::sleep(grace_period).await;

        self.close_redis_listener.cancel();
        // Wait only briefly, because idle clients never leave. The drain closes their connections.
        let _ = tokio::time::timeout(self.drain / 10, self.redis.clients_gone()).await;
    }

    /// Rejects the writes that are still waiting after three quarters of `drain`, which leaves the
    /// last quarter for the commits in progress and for the responses.
    async fn reject_late_writes(&self) {
        tokio::time::sleep(self.drain * 3 / 4).await;
        self.service.reject_waiting_writes().await;
    }
}
