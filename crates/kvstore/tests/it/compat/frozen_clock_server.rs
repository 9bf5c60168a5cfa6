//! An in-process server with a frozen clock. The fixtures need it because their entries have expiry
//! times, and because idempotency records are kept for only one day.

use std::{future::Future, sync::Arc};

use kvstore_api::{ApiOptions, HttpApp, ServeOptions};
use kvstore_service::{Service, ServiceLimits};
use kvstore_storage::{Budget, Clock, ManualClock, Store};
use kvstore_types::{Consistency, Timestamp};
use tokio::{net::TcpListener, runtime::Runtime, task::JoinHandle};
use tokio_util::sync::CancellationToken;

/// The memory budget for in-flight requests.
const BUDGET_BYTES: u64 = 256 << 20;

pub(super) struct FrozenClockServer {
    runtime: Runtime,
    store: Arc<dyn Store>,
    shutdown: CancellationToken,
    server_task: JoinHandle<std::io::Result<usize>>,
    pub(super) url: String,
}

impl FrozenClockServer {
    /// Serves the store that `open` returns, with the clock frozen at `now`.
    pub(super) fn serve<O: Future<Output = Arc<dyn Store>>>(
        now: Timestamp,
        open: impl FnOnce(Arc<dyn Clock>) -> O,
    ) -> Self {
        Self::serve_with_token(None, now, open)
    }

    pub(super) fn serve_with_token<O: Future<Output = Arc<dyn Store>>>(
        token: Option<&str>,
        now: Timestamp,
        open: impl FnOnce(Arc<dyn Clock>) -> O,
    ) -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let (store, listener) = runtime.block_on(async {
            let store = open(Arc::new(ManualClock::at(now))).await;
            (store, TcpListener::bind("127.0.0.1:0").await.expect("a free port"))
        });
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let shutdown = CancellationToken::new();
        let server_task = runtime.spawn({
            let service = Service::new(
                Arc::clone(&store),
                Budget::new(BUDGET_BYTES),
                ServiceLimits::default(),
            );
            if let Some(token) = token {
                service.token_cache().set_root(token);
            }
            let (service, shutdown) =
                (service.with_clock(Arc::new(ManualClock::at(now))), shutdown.clone());
            async move {
                service.reload_tokens(Consistency::Linearizable).await;
                tokio::spawn(service.clone().run_token_reloader(shutdown.clone()));
                kvstore_api::serve(
                    listener,
                    HttpApp::new(service, ApiOptions::default()),
                    ServeOptions::default(),
                    shutdown,
                )
                .await
            }
        });
        Self { runtime, store, shutdown, server_task, url }
    }

    pub(super) fn stop(self) {
        self.shutdown.cancel();
        self.runtime.block_on(self.server_task).expect("no panic").expect("a graceful shutdown");
        self.runtime.block_on(self.store.shutdown()).expect("the store is closed");
    }
}
