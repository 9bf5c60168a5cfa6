//! The entry point of `kvstore serve`. It sets up the process, which means logs, metrics, the async
//! runtime and the signal handlers, and then serves the store until the server exits.
//!
//! If the store fails but can be reopened, a new server is built around the reopened store.

mod announce;
mod frontend;
mod server;
mod startup;

use anyhow::Context;
use metrics_exporter_prometheus::PrometheusHandle;

use self::{
    server::{FAILURE_DRAIN_TIMEOUT, ServeOutcome},
    startup::serve_store,
};
use super::{
    hangup::SighupHandler,
    shutdown::{Shutdown, ShutdownSignals},
    socket::ListenAddresses,
    telemetry,
};
use crate::{
    allocator,
    exit::Exit,
    resources,
    settings::{self, RedisListen, ServerSettings},
};

/// Runs the server until it receives a shutdown signal or the store fails. `unknown_variables`
/// lists the environment variables that look like settings but are not recognized.
pub(crate) fn serve(
    settings: ServerSettings,
    unknown_variables: &[String],
) -> anyhow::Result<Exit> {
    telemetry::start_logs(&settings.log)?;
    for name in unknown_variables {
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
        kvstore_storage::deliberate_bug::enable(mutant);
    }

    let signals = ShutdownSignals::register().context("failed to register signal handlers")?;
    let hangup = SighupHandler::register().context("failed to register signal handlers")?;

    let shutdown = Shutdown::default();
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
