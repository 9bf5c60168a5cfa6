//! Builds a server from the settings. It opens the store, starts the archiver, loads the tokens and
//! starts listening, and then hands the components to [`Server`].

use std::sync::Arc;

use kvstore_api::{ApiOptions, HttpApp, ServeOptions};
use kvstore_archive::Archiver;
use kvstore_service::Service;
use kvstore_storage::{Budget, MemoryPlan, Store};
use kvstore_types::Consistency;
use metrics_exporter_prometheus::PrometheusHandle;

use super::{
    announce::announce,
    frontend::Frontend,
    server::{ServeOutcome, Server},
};
use crate::{
    error::FatalError,
    exit::Exit,
    serve::{
        archive, cluster, nodes, options, redis_listener,
        shutdown::{Shutdown, exit_if_interrupted},
        socket::BoundSockets,
        store::{close, open_store},
        telemetry,
        tls::ServerTls,
    },
    settings::ServerSettings,
};

/// Opens the store, builds the server around it, and serves until shutdown or a store failure.
pub(super) async fn serve_store(
    settings: &ServerSettings,
    metrics: &PrometheusHandle,
    shutdown: &Shutdown,
) -> anyhow::Result<ServeOutcome> {
    // Bind before creating anything in the data directory, but do not listen until the server can
    // handle requests.
    let sockets = BoundSockets::bind(settings)?;
    // Load the certificate first, because opening the store can take minutes.
    let configured_tls = ServerTls::from_settings(settings)?;

    let archive = archive::from_settings(settings)?;
    // The *bootstrap blocker* is the reason why this node must not form a new cluster, which would
    // serve an empty store in place of the one in the archive.
    let checking_archive = archive::bootstrap_blocker(archive.as_ref(), settings);
    let bootstrap_blocker = match shutdown.requested.run_until_cancelled(checking_archive).await {
        Some(checked) => checked?,
        None => return Ok(ServeOutcome::Exit(Exit::Ok)),
    };
    let membership = cluster::membership(settings, configured_tls.as_ref(), bootstrap_blocker)?;

    let plan = MemoryPlan::from_mb(settings.memory_mb);
    let budget = Budget::new(plan.in_flight);
    let response_budget = budget.sub_budget(plan.responses);
    let opening = open_store(settings, plan, &response_budget, membership);
    let (store, peer_handler) = exit_if_interrupted(shutdown, opening).await?;

    let starting_archiver = archive::start(archive, settings, &*store, &budget);
    let Some(started_archiver) = shutdown.requested.run_until_cancelled(starting_archiver).await
    else {
        close(&*store).await?;
        return Ok(ServeOutcome::Exit(Exit::Ok));
    };
    let archiver = match started_archiver {
        Ok(archiver) => archiver,
        Err(error) => {
            close(&*store).await?;
            return Err(error.into());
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
        .with_writer_markers()
        .with_slow_log_ms(settings.slow_log_ms)
        .with_collection_settings(options::collection_settings(settings))
        .with_other_nodes(nodes::spawn_probes(settings.other_nodes()?));

    if let Some(archiver) = archiver {
        service = service.with_archive(archiver.control());
    }
    if let Some(cache) = settings.eviction.cache() {
        for prefix in cache.prefixes() {
            tracing::info!(prefix, "the keys with this prefix are a cache, and may be evicted");
        }
        service = service.with_cache(cache);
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
