//! Builds the server's components from the settings, runs them until shutdown, and returns the exit
//! code.

use std::{convert::Infallible, io::Write, net::SocketAddr, sync::Arc, time::Duration};

use anyhow::Context;
use kvstore_api::{ApiOptions, ConnectionLimit, HttpApp, ServeOptions};
use kvstore_resp::RespServer;
use kvstore_service::{CollectionSettings, Service, ServiceLimits};
use kvstore_storage::{Budget, MemoryPlan, Store, SystemClock};
use kvstore_types::Consistency;
use metrics_exporter_prometheus::PrometheusHandle;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::{
    archive, banner, cluster, database,
    hangup::SighupHandler,
    nodes, redis_listener,
    shutdown::{ShutdownSignals, exit_if_interrupted},
    socket::{bind, listen, listen_error},
    store::{close, open_store, release},
    systemd, telemetry,
    tls::ServerTls,
    token_file,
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
const REDIS_FLAG: &str = "--redis-listen";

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
    settings.mutant.clone().into_iter().for_each(kvstore_storage::mutant::mutate);
    let signals = ShutdownSignals::register().context("failed to register signal handlers")?;
    let hangup = SighupHandler::register().context("failed to register signal handlers")?;

    let shutdown = CancellationToken::new();
    tokio::spawn(signals.watch(hangup, shutdown.clone()));
    tokio::spawn(telemetry::upkeep(metrics.clone()));

    loop {
        match serve_store(&settings, &metrics, &shutdown).await? {
            ServeOutcome::Exit(exit) => return Ok(exit),
            // Reuse the same addresses, even if the OS originally chose the ports.
            ServeOutcome::Reopen(address, redis_address) => {
                settings.listen = address;
                settings.redis_listen = redis_address.map(RedisListen::Address);
            }
        }

        // The token file may have changed since startup.
        if let Some(token) =
            settings.token_file.as_deref().and_then(|path| settings::read_token(path).ok())
        {
            settings.token = Some(token);
        }
    }
}

/// The reason why the server stopped serving a store.
enum ServeOutcome {
    Exit(Exit),
    /// The store must be reopened, after which serving resumes on these addresses.
    Reopen(SocketAddr, Option<SocketAddr>),
}

async fn serve_store(
    settings: &ServerSettings,
    metrics: &PrometheusHandle,
    shutdown: &CancellationToken,
) -> anyhow::Result<ServeOutcome> {
    // Bind before creating anything in the data directory, but do not listen until the server can
    // handle requests.
    let socket =
        bind(settings.listen).map_err(|error| listen_error("--listen", settings.listen, &error))?;
    let redis_socket = settings
        .redis_address()
        .map(|at| bind(at).map_err(|error| listen_error(REDIS_FLAG, at, &error)))
        .transpose()?;
    // Load the certificate first, because opening the store can take minutes.
    let configured_tls = ServerTls::from_settings(settings)?;

    let archive = archive::from_settings(settings)?;
    let plan = MemoryPlan::from_mb(settings.memory_mb);
    let budget = Budget::new(plan.in_flight);
    let Some(bootstrap_blocker) =
        shutdown.run_until_cancelled(archive::bootstrap_blocker(archive.as_ref(), settings)).await
    else {
        return Ok(ServeOutcome::Exit(Exit::Ok));
    };
    let membership = cluster::membership(settings, configured_tls.as_ref(), bootstrap_blocker?)?;
    let responses = budget.sub_budget(plan.responses);
    let opening = open_store(settings, plan, &responses, membership);
    let (store, peer_handler) = exit_if_interrupted(shutdown, opening).await?;
    let mut archiver = match shutdown
        .run_until_cancelled(archive::start(archive, settings, &*store, &budget))
        .await
    {
        Some(Ok(archiver)) => archiver,
        result => {
            close(&*store).await?;
            return Ok(result.transpose().map(|_| ServeOutcome::Exit(Exit::Ok))?);
        }
    };
    let mut serve_options = serve_options(settings);
    // Limit watchers to half of the connections, so that the rest remain free for short requests.
    let watchers_max = serve_options.connections.max() / 2;
    let limits = ServiceLimits {
        value_bytes_max: settings.max_value_bytes,
        body_bytes_max: settings.max_body_bytes,
        watchers_max,
        time: settings.time_limits(),
        ..ServiceLimits::default()
    };
    let mut service = Service::new(Arc::clone(&store), budget, limits)
        .with_slow_log_ms(settings.slow_log_ms)
        .with_collection_settings(collection_settings(settings))
        .with_other_nodes(nodes::spawn_probes(settings.other_nodes()?));
    if let Some(archiver) = &archiver {
        service = service.with_archive(archiver.control());
    }
    if let Some(token) = &settings.token {
        service.token_cache().set_root(token);
    }

    // A cluster node loads the tokens with a stale read. A linearizable read needs a quorum, and
    // the node cannot reach its peers until it is serving.
    let consistency =
        if peer_handler.is_some() { Consistency::Stale } else { Consistency::Linearizable };
    exit_if_interrupted(shutdown, service.reload_tokens(consistency)).await;
    if settings.token.is_none() && service.token_cache().has_tokens() {
        close(&*store).await?;
        let reason = "the store contains access tokens, but no root token is configured, so the \
            server would reject every request; set KVSTORE_TOKEN and start it again";
        return Err(FatalError::new(Exit::Error, reason).into());
    }
    let listener = listen(socket, ("--listen", settings.listen), &*store).await?;
    let redis_listener = match redis_socket.zip(settings.redis_address()) {
        Some((socket, address)) => Some(listen(socket, (REDIS_FLAG, address), &*store).await?),
        None => None,
    };
    let redis_address = redis_listener.as_ref().and_then(|listener| listener.local_addr().ok());
    let address = listener.local_addr().context("failed to get the listener's address")?;
    let redis = redis_listener::server(settings, &service, redis_address, &serve_options);
    let options = ApiOptions {
        redis_commands: Some(Arc::new(redis.clone())),
        peer_handler,
        redis_listen: redis_address,
        ..api_options(settings, address, telemetry::renderer(metrics.clone()))
    };
    let app = HttpApp::new(service.clone(), options);
    let tls = configured_tls.map_or_else(
        || ServerTls::self_signed(settings, address),
        |configured_tls| Ok(Some(configured_tls)),
    )?;
    serve_options.tls = tls.as_ref().map(ServerTls::config);
    announce(settings, address, redis_address, tls.as_ref());

    let background = shutdown.child_token();
    // Keep refreshing tokens while the last requests drain during shutdown.
    let token_refresh = CancellationToken::new();
    let _token_refresh_guard = token_refresh.clone().drop_guard();
    spawn_token_refresh(settings, &service, &token_refresh);
    tokio::spawn(service.clone().run_collection_tasks(background.clone()));
    let mut backup_task = settings.backup_schedule().map(|schedule| {
        let clock = Arc::new(SystemClock::default());
        tokio::spawn(service.clone().run_scheduled_backups(schedule, clock, background.clone()))
    });
    let (stop, drain) = (CancellationToken::new(), serve_options.drain);
    let release_redis = stop.child_token();
    let serving_redis =
        redis_listener::serve(redis_listener, redis.clone(), &serve_options, &release_redis, &stop);
    let mut serving = Box::pin(async {
        let redis = redis;
        let service = service;
        tokio::select! {
            (served, redis_aborted) = async { tokio::join!(kvstore_api::serve(listener, app.clone(), serve_options, stop.clone()), serving_redis) } => {
                served.map(|aborted| aborted + redis_aborted)
            }
            never = async {
                stop_after_signal(shutdown, &app, &redis, &*store, drain, &release_redis, &stop).await;
                reject_late_writes(&service, drain).await
            } => match never {},
        }
    });
    tokio::select! {
        served = &mut serving => {
            let aborted = served.context("the server failed while serving requests")?;
            wait_for_backup(&mut backup_task).await;
            if aborted > 0 {
                tracing::warn!(connections = aborted, "closed connections that did not finish \
                    before the drain timeout; raise --drain-ms if clients need more time");
            }
            // Close the store first, so that the archiver sees the last write.
            let closed = close(&*store).await;
            let is_archived = stop_archiver(&mut archiver, drain).await;
            closed?;
            if !is_archived {
                let reason = "the server stopped before its last writes were archived; keep the \
                    data directory and start it again with --archive";
                return Err(FatalError::new(Exit::Unarchived, reason).into());
            }
            tracing::info!("stopped");
            Ok(ServeOutcome::Exit(Exit::Ok))
        }
        reason = store.failed() => {
            stop.cancel();
            background.cancel();
            token_refresh.cancel();
            if store.maintenance().is_some_and(|files| files.can_be_reopened()) {
                tracing::warn!(reason, "reopening the store to recover from an error; all \
                    acknowledged writes are on disk");
                // Shut the store down so that watchers release their references to it. Unflushed
                // writes are safe in the log.
                let _ = store.shutdown().await;
                let _ = tokio::time::timeout(FAILURE_DRAIN_TIMEOUT, &mut serving).await;
                drop(serving);
                drop(app);
                wait_for_backup(&mut backup_task).await;
                stop_archiver(&mut archiver, FAILURE_DRAIN_TIMEOUT).await;
                release(store, &settings.data_dir).await;
                return Ok(ServeOutcome::Reopen(address, redis_address));
            }
            let corruption = cluster::corruption_error(&*store, &reason);
            if corruption.is_none() {
                tracing::error!(reason, "exiting because the store failed and the state left by \
                    the failed write is unknown. Check the disk, then restart the server");
            }
            // Give waiting clients a short time to receive the response that the outcome of their
            // write is unknown.
            let _ = tokio::join!(tokio::time::timeout(FAILURE_DRAIN_TIMEOUT, serving), stop_archiver(&mut archiver, FAILURE_DRAIN_TIMEOUT));
            let failure = || FatalError::new(Exit::StoreFailed, format!("the store failed: {reason}; \
                check the disk, then restart the server"));
            Err(corruption.unwrap_or_else(failure).into())
        }
    }
}

/// Spawns the tasks that track token changes until `stop` is canceled.
fn spawn_token_refresh(settings: &ServerSettings, service: &Service, stop: &CancellationToken) {
    tokio::spawn(service.clone().run_token_reloader(stop.clone()));
    if let Some(path) = settings.token_file.clone() {
        let reload_task = token_file::watch(path, service.clone());
        tokio::spawn(stop.clone().run_until_cancelled_owned(reload_task));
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

/// Leaves the last quarter of the drain for the commits in progress, and for the responses.
async fn reject_late_writes(service: &Service, drain: Duration) -> Infallible {
    tokio::time::sleep(drain * 3 / 4).await;
    service.reject_waiting_writes().await;
    std::future::pending().await
}

/// Waits for a canceled backup to delete its partial files. If that takes too long, the next backup
/// deletes them.
async fn wait_for_backup(backup_task: &mut Option<JoinHandle<()>>) {
    if let Some(backup_task) = backup_task {
        let _ = tokio::time::timeout(FAILURE_DRAIN_TIMEOUT, backup_task).await;
    }
}

/// Gives the archiver time to upload the rest of the log. Returns `false` if writes remain
/// unarchived.
async fn stop_archiver(
    archiver: &mut Option<kvstore_archive::Archiver>,
    timeout: Duration,
) -> bool {
    let Some(archiver) = archiver.take() else { return true };
    archiver.stop(timeout).await
}

fn api_options(
    settings: &ServerSettings,
    address: SocketAddr,
    render_metrics: Arc<dyn Fn() -> String + Send + Sync>,
) -> ApiOptions {
    ApiOptions {
        allowed_hosts: settings.allowed_hosts.clone(),
        listen: address,
        redis_uses_tls: settings.scheme() == "https",
        accepts_calls: !settings.disable_calls,
        cors_origins: settings.cors_origins.clone(),
        node_url: settings.node_url.clone().unwrap_or_else(|| {
            format!("{}://{}/kv-store/v1", settings.scheme(), banner::local_client_address(address))
        }),
        render_metrics,
        ..ApiOptions::default()
    }
}

fn collection_settings(settings: &ServerSettings) -> CollectionSettings {
    let mut collections = CollectionSettings::default();
    collections.hash_document_bytes_max = settings.hash_document_max_kb.saturating_mul(1 << 10);
    collections.shared_pages_bytes = MemoryPlan::from_mb(settings.memory_mb).shared_pages;
    if let Some(bytes) = settings.collection_page_bytes {
        collections.page_bytes = bytes.into();
    }
    if let Some(millis) = settings.collect_every_ms {
        collections.collect_every = Duration::from_millis(millis.into());
    }
    collections
}

fn serve_options(settings: &ServerSettings) -> ServeOptions {
    let max_connections = resources::connections_max(settings.max_connections)
        .min(settings.connections_allowed_by_memory());
    ServeOptions {
        connections: ConnectionLimit::new(max_connections),
        drain: Duration::from_millis(settings.drain_ms),
        ..ServeOptions::default()
    }
}

fn announce(
    settings: &ServerSettings,
    address: SocketAddr,
    redis_address: Option<SocketAddr>,
    tls: Option<&ServerTls>,
) {
    let data = match settings.storage {
        StorageBackend::Embedded => std::path::absolute(&settings.data_dir)
            .unwrap_or_else(|_| settings.data_dir.clone())
            .display()
            .to_string(),
        // Show only the address, because the URL may contain a password.
        StorageBackend::Postgres => database::config(settings).map_or_else(
            |_| String::new(),
            |config| format!("PostgreSQL at {}", config.display_address()),
        ),
    };
    let archive = settings.archive_location().ok().flatten();

    let banner = banner::Banner {
        scheme: settings.scheme(),
        address,
        redis: redis_address,
        data: &data,
        memory_mb: settings.memory_mb,
        archive: archive.as_ref(),
        needs_token: settings.token.is_some(),
        self_signed_cert: tls.and_then(ServerTls::self_signed_path),
    };

    if !systemd::logs_to_journal() {
        // Keep serving even if stderr is closed.
        let _ = std::io::stderr().write_all(banner.text().as_bytes());
    }

    tracing::info!(%address, data, "serving");
    if let Err(error) = systemd::notify_ready() {
        tracing::warn!(%error, "failed to notify the service manager that the server is ready");
    }
}
