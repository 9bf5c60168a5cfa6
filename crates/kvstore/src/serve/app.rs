//! Builds the server's components from the settings, runs them until shutdown, and returns the exit
//! code.
//!
//! Three cancellation tokens order a graceful shutdown. `drain` is the duration in `--drain-ms`.
//!
//! 1. A signal cancels `shutdown`. The node reports that it is not ready, but keeps serving.
//! 2. If a load balancer probes the node, `release_redis` is canceled after half of `drain`. The
//!    Redis listener then closes, so that its clients move to other nodes.
//! 3. `stop` is canceled. All listeners close, and the connections get `drain` to finish.
//! 4. The store closes, and the archiver gets `drain` again for its last upload.
//!
//! A store failure cancels `stop` directly. If the store can be reopened, `run` then builds a new
//! server around it. `shutdown` is shared by all of these servers, whereas each one has its own
//! `stop`.

use std::{
    convert::Infallible,
    io::{self, Write},
    sync::Arc,
    time::Duration,
};

use anyhow::Context;
use kvstore_api::{ApiOptions, HttpApp, ServeOptions};
use kvstore_archive::Archiver;
use kvstore_resp::RespServer;
use kvstore_service::Service;
use kvstore_storage::{Budget, MemoryPlan, Store};
use kvstore_types::Consistency;
use metrics_exporter_prometheus::PrometheusHandle;
use tokio_util::sync::CancellationToken;

use super::{
    archive,
    background::BackgroundTasks,
    banner, cluster, database,
    hangup::SighupHandler,
    nodes, options, redis_listener,
    shutdown::{ShutdownSignals, exit_if_interrupted},
    socket::{BoundSockets, ListenAddresses, Listeners},
    store::{close, open_store, release},
    systemd, telemetry,
    tls::ServerTls,
};
use crate::{
    allocator,
    error::FatalError,
    exit::Exit,
    resources,
    settings::{self, RedisListen, ServerSettings, StorageBackend},
};

/// How long in-flight requests have to complete after a storage failure, before the process exits.
const FAILURE_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs the server until it receives a shutdown signal or the store fails. `unknown` lists the
/// environment variables that look like settings but are not recognized.
pub(crate) fn serve(settings: ServerSettings, unknown: &[String]) -> anyhow::Result<Exit> {
    telemetry::start_logs(&settings.log)?;
    for name in unknown {
        tracing::warn!(
            name,
            "ignoring an unknown environment variable; `kvstore serve --help` lists the valid \
             settings"
        );
    }
    for warning in settings.warnings().into_iter().chain(settings.memory_warning()) {
        tracing::warn!("{warning}");
    }

    resources::raise_open_file_limit();
    resources::keep_files_private();
    allocator::start_purging(settings.memory_mb << 20)
        .context("failed to start the server threads")?;
    let metrics = telemetry::start_metrics()?;

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .thread_name("kvstore")
        // A script can use almost 2 MiB of stack, which is the default size.
        .thread_stack_size(4 << 20)
        .enable_all()
        .build()
        .context("failed to start the server threads")?;

    let exit = runtime.block_on(run(settings, metrics));
    // Use a timeout so that a read that hangs on a failed disk cannot prevent the process from
    // exiting.
    runtime.shutdown_timeout(FAILURE_DRAIN_TIMEOUT);
    exit
}

async fn run(mut settings: ServerSettings, metrics: PrometheusHandle) -> anyhow::Result<Exit> {
    #[cfg(feature = "mutants")]
    if let Some(mutant) = settings.mutant.clone() {
        kvstore_storage::mutant::mutate(mutant);
    }

    let signals = ShutdownSignals::register().context("failed to register signal handlers")?;
    let hangup = SighupHandler::register().context("failed to register signal handlers")?;

    let shutdown = CancellationToken::new();
    tokio::spawn(signals.watch(hangup, shutdown.clone()));
    tokio::spawn(telemetry::upkeep(metrics.clone()));

    loop {
        match serve_store(&settings, &metrics, &shutdown).await? {
            ServeOutcome::Exit(exit) => return Ok(exit),
            ServeOutcome::Reopen(addresses) => prepare_for_reopening(&mut settings, addresses),
        }
    }
}

/// Updates the settings with everything that was decided or has changed since startup.
fn prepare_for_reopening(settings: &mut ServerSettings, addresses: ListenAddresses) {
    // Reuse the same addresses, even if the OS originally chose the ports.
    settings.listen = addresses.http;
    settings.redis_listen = addresses.redis.map(RedisListen::Address);

    // The token file may have changed since startup.
    if let Some(path) = &settings.token_file
        && let Ok(token) = settings::read_token(path)
    {
        settings.token = Some(token);
    }
}

/// The reason why the server stopped serving a store.
enum ServeOutcome {
    Exit(Exit),
    /// The store must be reopened, after which serving resumes on these addresses.
    Reopen(ListenAddresses),
}

/// Opens the store, builds the server around it, and serves until shutdown or a store failure.
async fn serve_store(
    settings: &ServerSettings,
    metrics: &PrometheusHandle,
    shutdown: &CancellationToken,
) -> anyhow::Result<ServeOutcome> {
    // Bind before creating anything in the data directory, but do not listen until the server can
    // handle requests.
    let sockets = BoundSockets::bind(settings)?;
    // Load the certificate first, because opening the store can take minutes.
    let configured_tls = ServerTls::from_settings(settings)?;

    let archive = archive::from_settings(settings)?;
    let checking_archive = archive::bootstrap_blocker(archive.as_ref(), settings);
    let Some(bootstrap_blocker) = shutdown.run_until_cancelled(checking_archive).await else {
        return Ok(ServeOutcome::Exit(Exit::Ok));
    };
    let membership = cluster::membership(settings, configured_tls.as_ref(), bootstrap_blocker?)?;

    let plan = MemoryPlan::from_mb(settings.memory_mb);
    let budget = Budget::new(plan.in_flight);
    let responses = budget.sub_budget(plan.responses);
    let opening = open_store(settings, plan, &responses, membership);
    let (store, peer_handler) = exit_if_interrupted(shutdown, opening).await?;

    let starting_archiver = archive::start(archive, settings, &*store, &budget);
    let archiver = match shutdown.run_until_cancelled(starting_archiver).await {
        Some(Ok(archiver)) => archiver,
        Some(Err(error)) => {
            close(&*store).await?;
            return Err(error.into());
        }
        None => {
            close(&*store).await?;
            return Ok(ServeOutcome::Exit(Exit::Ok));
        }
    };

    let mut serve_options = options::serve_options(settings);
    let service = build_service(settings, &store, budget, &serve_options, archiver.as_ref())?;

    // A cluster node loads the tokens with a stale read. A linearizable read needs a quorum, and
    // the node cannot reach its peers until it is serving.
    let is_cluster_node = peer_handler.is_some();
    let consistency = if is_cluster_node { Consistency::Stale } else { Consistency::Linearizable };
    exit_if_interrupted(shutdown, service.reload_tokens(consistency)).await;
    check_root_token(settings, &service, &*store).await?;

    let listeners = sockets.listen(&*store).await?;
    let addresses = listeners.addresses;
    let redis = redis_listener::server(settings, &service, addresses.redis, &serve_options);
    let api_options = ApiOptions {
        redis_commands: Some(Arc::new(redis.clone())),
        peer_handler,
        redis_listen: addresses.redis,
        ..options::api_options(settings, addresses.http, telemetry::renderer(metrics.clone()))
    };
    let app = HttpApp::new(service.clone(), api_options);

    // A self-signed certificate is stored in the data directory, which exists only now.
    let tls = match configured_tls {
        Some(tls) => Some(tls),
        None => ServerTls::self_signed(settings, addresses.http)?,
    };
    serve_options.tls = tls.as_ref().map(ServerTls::config);
    announce(settings, addresses, tls.as_ref());

    let frontend = Frontend { service, redis, listeners, options: serve_options };
    Server { store, archiver, frontend, app, tls }.run(settings, shutdown).await
}

fn build_service(
    settings: &ServerSettings,
    store: &Arc<dyn Store>,
    budget: Budget,
    serve_options: &ServeOptions,
    archiver: Option<&Archiver>,
) -> anyhow::Result<Service> {
    let limits = options::service_limits(settings, serve_options);
    let mut service = Service::new(Arc::clone(store), budget, limits)
        .with_slow_log_ms(settings.slow_log_ms)
        .with_collection_settings(options::collection_settings(settings))
        .with_other_nodes(nodes::spawn_probes(settings.other_nodes()?));

    if let Some(archiver) = archiver {
        service = service.with_archive(archiver.control());
    }
    if let Some(token) = &settings.token {
        service.token_cache().set_root(token);
    }
    Ok(service)
}

/// Closes the store and returns an error if it has access tokens but there is no root token.
async fn check_root_token(
    settings: &ServerSettings,
    service: &Service,
    store: &dyn Store,
) -> Result<(), FatalError> {
    if settings.token.is_some() || !service.token_cache().has_tokens() {
        return Ok(());
    }

    close(store).await?;
    let reason = "the store contains access tokens, but no root token is configured, so the \
        server would reject every request; set KVSTORE_TOKEN and start it again";
    Err(FatalError::new(Exit::Error, reason))
}

/// A server whose store is open and whose sockets are listening.
struct Server {
    store: Arc<dyn Store>,
    archiver: Option<Archiver>,
    frontend: Frontend,
    app: HttpApp,
    /// The certificate files are watched for as long as this value exists.
    tls: Option<ServerTls>,
}

impl Server {
    /// Serves clients until a shutdown signal or a store failure, and then stops every component.
    async fn run(
        self,
        settings: &ServerSettings,
        shutdown: &CancellationToken,
    ) -> anyhow::Result<ServeOutcome> {
        let Self { store, archiver, frontend, app, tls: _tls } = self;
        let addresses = frontend.listeners.addresses;
        let drain = frontend.options.drain;

        let mut tasks = BackgroundTasks::spawn(settings, &frontend.service, shutdown);
        let stop = CancellationToken::new();
        let mut serving = Box::pin(frontend.serve(&app, &*store, shutdown, &stop));

        let reason = tokio::select! {
            served = &mut serving => {
                let aborted = served.context("the server failed while serving requests")?;
                tasks.wait_for_backup(FAILURE_DRAIN_TIMEOUT).await;
                finish_shutdown(&*store, archiver, drain, aborted).await?;
                return Ok(ServeOutcome::Exit(Exit::Ok));
            }
            reason = store.failed() => reason,
        };

        stop.cancel();
        tasks.cancel();
        let can_be_reopened = store.maintenance().is_some_and(|files| files.can_be_reopened());
        if !can_be_reopened {
            return Err(stop_after_failure(&*store, &reason, serving, archiver).await.into());
        }

        tracing::warn!(
            reason,
            "reopening the store to recover from an error; all acknowledged writes are on disk"
        );
        // Shut the store down so that watchers release their references to it. Unflushed writes
        // are safe in the log.
        let _ = store.shutdown().await;
        let _ = tokio::time::timeout(FAILURE_DRAIN_TIMEOUT, &mut serving).await;
        drop(serving);
        drop(app);

        tasks.wait_for_backup(FAILURE_DRAIN_TIMEOUT).await;
        stop_archiver(archiver, FAILURE_DRAIN_TIMEOUT).await;
        release(store, &settings.data_dir).await;
        Ok(ServeOutcome::Reopen(addresses))
    }
}

/// The components that are only needed while clients are being served.
struct Frontend {
    service: Service,
    redis: RespServer,
    listeners: Listeners,
    options: ServeOptions,
}

impl Frontend {
    /// Serves HTTP and Redis clients until `stop` is canceled and the connections have drained.
    /// Returns the number of connections that were closed forcibly.
    fn serve(
        self,
        app: &HttpApp,
        store: &dyn Store,
        shutdown: &CancellationToken,
        stop: &CancellationToken,
    ) -> impl Future<Output = io::Result<usize>> {
        let Self { service, redis, listeners, options } = self;
        let drain = options.drain;
        let release_redis = stop.child_token();
        let serving_redis =
            redis_listener::serve(listeners.redis, redis.clone(), &options, &release_redis, stop);

        async move {
            let serving = async {
                let serving_http =
                    kvstore_api::serve(listeners.http, app.clone(), options, stop.clone());
                tokio::join!(serving_http, serving_redis)
            };
            // This future never completes. It only runs the steps that cause `serving` to end.
            let stopping = async {
                stop_after_signal(shutdown, app, &redis, store, drain, &release_redis, stop).await;
                reject_late_writes(&service, drain).await
            };

            tokio::select! {
                (http_aborted, redis_aborted) = serving => Ok(http_aborted? + redis_aborted),
                never = stopping => match never {},
            }
        }
    }
}

/// Stops the server after a shutdown signal. If a load balancer probes this node, the server keeps
/// serving for half of `drain`, so that the load balancer can take it out of rotation. It then
/// lets its Redis clients move to other nodes.
async fn stop_after_signal(
    shutdown: &CancellationToken,
    app: &HttpApp,
    redis: &RespServer,
    store: &dyn Store,
    drain: Duration,
    release_redis: &CancellationToken,
    stop: &CancellationToken,
) {
    shutdown.cancelled().await;
    let is_probed = app.mark_not_ready();
    // The other nodes' clients must not depend on this node while it drains.
    if let Some(cluster) = store.cluster() {
        cluster.resign().await;
    }

    if is_probed {
        let grace_period = drain / 2;
        tracing::info!(
            seconds = grace_period.as_secs_f32(),
            "returning 503 from /readyz and continuing to serve until the load balancer has had \
             time to remove this node"
        );
        tokio::time::sleep(grace_period).await;
        release_redis.cancel();
        // Idle connections are closed by the drain.
        let _ = tokio::time::timeout(drain / 10, redis.clients_gone()).await;
    }

    stop.cancel();
}

/// Rejects the writes that are still waiting after three quarters of `drain`, which leaves the last
/// quarter for the commits in progress and for the responses. Never returns.
async fn reject_late_writes(service: &Service, drain: Duration) -> Infallible {
    tokio::time::sleep(drain * 3 / 4).await;
    service.reject_waiting_writes().await;
    std::future::pending().await
}

/// Closes the store and stops the archiver after the connections have drained. `aborted` is the
/// number of connections that were closed forcibly.
async fn finish_shutdown(
    store: &dyn Store,
    archiver: Option<Archiver>,
    drain: Duration,
    aborted: usize,
) -> Result<(), FatalError> {
    if aborted > 0 {
        tracing::warn!(
            connections = aborted,
            "closed connections that did not finish before the drain timeout; raise --drain-ms if \
             clients need more time"
        );
    }

    // Close the store first, so that the archiver sees the last write.
    let closed = close(store).await;
    let is_archived = stop_archiver(archiver, drain).await;
    closed?;
    if !is_archived {
        let reason = "the server stopped before its last writes were archived; keep the data \
            directory and start it again with --archive";
        return Err(FatalError::new(Exit::Unarchived, reason));
    }

    tracing::info!("stopped");
    Ok(())
}

/// Stops the server after a store failure that reopening cannot repair. Returns the error to exit
/// with.
async fn stop_after_failure(
    store: &dyn Store,
    reason: &str,
    serving: impl Future,
    archiver: Option<Archiver>,
) -> FatalError {
    let corruption = cluster::corruption_error(store, reason);
    if corruption.is_none() {
        tracing::error!(
            reason,
            "exiting because the store failed and the state left by the failed write is unknown. \
             Check the disk, then restart the server"
        );
    }

    // Give waiting clients a short time to receive the response that the outcome of their write is
    // unknown.
    let draining = tokio::time::timeout(FAILURE_DRAIN_TIMEOUT, serving);
    let _ = tokio::join!(draining, stop_archiver(archiver, FAILURE_DRAIN_TIMEOUT));

    corruption.unwrap_or_else(|| {
        let message =
            format!("the store failed: {reason}; check the disk, then restart the server");
        FatalError::new(Exit::StoreFailed, message)
    })
}

/// Gives the archiver time to upload the rest of the log. Returns `false` if writes remain
/// unarchived.
async fn stop_archiver(archiver: Option<Archiver>, timeout: Duration) -> bool {
    let Some(archiver) = archiver else { return true };
    archiver.stop(timeout).await
}

/// Prints the banner, and tells the log and the service manager that the server is ready.
fn announce(settings: &ServerSettings, addresses: ListenAddresses, tls: Option<&ServerTls>) {
    let address = addresses.http;
    let data = data_location(settings);
    let archive = settings.archive_location().ok().flatten();

    let banner = banner::Banner {
        scheme: settings.scheme(),
        address,
        redis: addresses.redis,
        data: &data,
        memory_mb: settings.memory_mb,
        archive: archive.as_ref(),
        needs_token: settings.token.is_some(),
        self_signed_cert: tls.and_then(ServerTls::self_signed_path),
    };

    if !systemd::logs_to_journal() {
        // Keep serving even if stderr is closed.
        let _ = io::stderr().write_all(banner.text().as_bytes());
    }

    tracing::info!(%address, data, "serving");
    if let Err(error) = systemd::notify_ready() {
        tracing::warn!(%error, "failed to notify the service manager that the server is ready");
    }
}

/// Describes where the data is stored.
fn data_location(settings: &ServerSettings) -> String {
    match settings.storage {
        StorageBackend::Embedded => {
            let path = std::path::absolute(&settings.data_dir);
            path.as_ref().unwrap_or(&settings.data_dir).display().to_string()
        }
        // Show only the address, because the URL may contain a password.
        StorageBackend::Postgres => match database::config(settings) {
            Ok(config) => format!("PostgreSQL at {}", config.display_address()),
            Err(_) => String::new(),
        },
    }
}
