//! Runs a server that has been built, and stops its components in the right order. A run ends in
//! one of three ways:
//!
//! - After a shutdown signal, the connections drain and the store closes.
//! - After a store failure that reopening cannot repair, the process exits with an error.
//! - After any other store failure, the store is released, so that the caller can reopen it.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use kvstore_api::HttpApp;
use kvstore_archive::Archiver;
use kvstore_storage::Store;
use tokio_util::sync::CancellationToken;

use super::frontend::Frontend;
use crate::{
    error::FatalError,
    exit::Exit,
    serve::{
        background::BackgroundTasks,
        cluster,
        shutdown::Shutdown,
        socket::ListenAddresses,
        store::{close, release},
        tls::ServerTls,
    },
    settings::ServerSettings,
};

/// How long in-flight requests have to complete after a storage failure, before the process exits.
pub(super) const FAILURE_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason why the server stopped serving a store.
pub(super) enum ServeOutcome {
    Exit(Exit),
    /// The store must be reopened, after which serving resumes on these addresses.
    Reopen(ListenAddresses),
}

/// A server whose store is open and whose sockets are listening.
pub(super) struct Server {
    pub(super) store: Arc<dyn Store>,
    pub(super) archiver: Option<Archiver>,
    pub(super) frontend: Frontend,
    pub(super) app: HttpApp,
    /// The certificate files are watched for as long as this value exists.
    pub(super) tls: Option<ServerTls>,
}

impl Server {
    /// Serves clients until a shutdown signal or a store failure, and then stops every component.
    pub(super) async fn run(
        self,
        settings: &ServerSettings,
        shutdown: &Shutdown,
    ) -> anyhow::Result<ServeOutcome> {
        let Self { store, archiver, frontend, app, tls: _tls } = self;
        let addresses = frontend.listeners.addresses;
        let drain = frontend.options.drain;

        let mut tasks = BackgroundTasks::spawn(settings, &frontend.service, &shutdown.requested);
        let stop = CancellationToken::new();
        let mut serving = Box::pin(frontend.serve(&app, &*store, shutdown, &stop));

        let failure_reason = tokio::select! {
            served = &mut serving => {
                let aborted = served.context("the server failed while serving requests")?;
                tasks.wait_for_backup(FAILURE_DRAIN_TIMEOUT).await;
                finish_shutdown(&*store, archiver, drain, aborted).await?;
                return Ok(ServeOutcome::Exit(Exit::Ok));
            }
            reason = store.failed() => reason,
        };

        // The store has failed.
        stop.cancel();
        tasks.cancel();

        let can_be_reopened = store.maintenance().is_some_and(|files| files.can_be_reopened());
        if !can_be_reopened {
            let error = stop_after_failure(&*store, &failure_reason, serving, archiver).await;
            return Err(error.into());
        }

        tracing::warn!(
            reason = failure_reason,
            "reopening the store to recover from an error; all acknowledged writes are on disk"
        );
        // Shut the store down so that watchers release their references to it. Unflushed writes
        // are safe in the log.
        let _ = store.shutdown().await;
        let _ = tokio::time::timeout(FAILURE_DRAIN_TIMEOUT, &mut serving).await;

        // The store can only be reopened once nothing refers to it.
        drop(serving);
        drop(app);
        tasks.wait_for_backup(FAILURE_DRAIN_TIMEOUT).await;
        stop_archiver(archiver, FAILURE_DRAIN_TIMEOUT).await;
        release(store, &settings.data_dir).await;
        Ok(ServeOutcome::Reopen(addresses))
    }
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
