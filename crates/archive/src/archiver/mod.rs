//! Writes the archive of a running store on a dedicated thread. In a cluster, a node only archives
//! while it is the leader.
//!
//! A *session* is one period of archiving. It lasts until the server shuts down or the node becomes
//! a follower. A session starts with a scan of the archive (`resume.rs`). Three tasks then run
//! concurrently: one uploads the log (`log_upload.rs`), one takes snapshots and runs retention
//! (`schedule.rs`), and one verifies that the archive is still intact (`verify.rs`).
//!
//! Three cancellation tokens stop this work:
//!
//! - `finish` asks the archiver to upload the remaining log and then exit. `Archiver::stop` cancels
//!   it first.
//! - `abort` stops everything at once, when the time limit of `stop` expires or the handle is
//!   dropped.
//! - `cancel` ends one session. It follows `abort`, and is also canceled when the log task finishes
//!   or the node becomes a follower.

mod assess;
mod backoff;
mod context;
mod expected;
mod jobs;
mod log_upload;
mod resume;
mod schedule;
mod snapshot;
mod status;
mod upload;
mod verify;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures_util::FutureExt as _;
use kvstore_storage::{ArchiveControl, ArchiveHealth, ArchiveRole, ArchiveSource};
use tokio::{runtime::Handle, sync::oneshot, time::timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

pub use self::context::ArchiverOptions;
use self::{
    context::ArchiverContext,
    log_upload::upload_log,
    resume::resume,
    schedule::run_snapshot_schedule,
    status::ArchiverStatus,
    verify::{verify_before_exit, verify_periodically},
};
use crate::{
    archive::{ArchiveHandle, MARKER},
    error::ArchiveError,
    object::ArchiveObject,
};

/// The object that the first startup uses to test its write, read and delete permissions.
const PROBE: &str = "kvstore-first-start";
/// How long to wait for canceled work to release the store.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// Retaining the log after this record number retains nothing.
const RETAIN_NO_LOG: u64 = u64::MAX;

/// The handle of the archiver thread. Dropping it stops the thread.
pub struct Archiver {
    context: Arc<ArchiverContext>,
    exited: oneshot::Receiver<()>,
    _abort: DropGuard,
}

impl Archiver {
    /// Starts archiving. Only the first startup with a given location waits for the object store.
    ///
    /// # Errors
    /// On the first startup, returns an error if the object store is unreachable or rejects a
    /// request, or if the location contains the archive of a different store.
    pub async fn start(
        archive: ArchiveHandle,
        source: Arc<dyn ArchiveSource>,
        options: ArchiverOptions,
    ) -> Result<Self, ArchiveError> {
        if archive.is_new_to(&*source) {
            initialize_location(&archive, &*source).await?;
        }

        status::describe_metrics();
        let context = Arc::new(ArchiverContext::new(archive, source, options));

        // Use a dedicated thread, because reading the log, compressing it and signing uploads would
        // block an async worker that also serves client requests.
        let runtime = Handle::current();
        let (exit_sender, exited) = oneshot::channel();
        let thread_context = Arc::clone(&context);
        std::thread::Builder::new()
            .name("archive".into())
            .spawn(move || {
                runtime.block_on(run(thread_context));
                let _ = exit_sender.send(());
            })
            .map_err(ArchiveError::local)?;

        Ok(Self { _abort: context.abort.clone().drop_guard(), context, exited })
    }

    /// Returns a handle for health reports and snapshot requests that does not keep the store open.
    #[must_use]
    pub fn control(&self) -> Arc<dyn ArchiveControl> {
        Arc::new(ArchiverController(Arc::downgrade(&self.context)))
    }

    /// Uploads the remaining log within the given time and stops the archiver. Returns whether all
    /// writes are archived, and logs an error if they are not.
    pub async fn stop(mut self, time_limit: Duration) -> bool {
        self.context.finish.cancel();
        let is_in_time = timeout(time_limit, &mut self.exited).await.is_ok();
        // This is `None` if all writes are archived, or if this node is not the one that archives.
        let lagging_health = self.context.health().filter(|health| !health.lag.is_zero());

        if !is_in_time {
            self.context.abort.cancel();
            let _ = timeout(RELEASE_TIMEOUT, &mut self.exited).await;
        }

        let Some(ArchiveHealth { lag: behind, problem, .. }) = lagging_health else { return true };
        let problem = problem.as_deref().unwrap_or("the upload took longer than --drain-ms");
        tracing::error!(
            behind_seconds = behind.as_secs(),
            last_revision = self.context.source.last_applied().1.revision.0,
            problem,
            "the last writes were not archived; they will be uploaded at the next startup with \
             this archive"
        );
        false
    }
}

struct ArchiverController(Weak<ArchiverContext>);

impl ArchiveControl for ArchiverController {
    fn health(&self) -> Option<ArchiveHealth> {
        self.0.upgrade()?.health()
    }

    fn request_snapshot(&self) -> bool {
        let Some(context) = self.0.upgrade() else { return false };
        let is_archiving = context.health().is_some();
        if is_archiving {
            context.status.lock().snapshot_requests += 1;
        }
        is_archiving
    }
}

/// Runs the checks of a first startup with this location, without writing anything. `names`
/// contains the name of the store and of the stores that it was restored from.
///
/// # Errors
/// Returns an error if the object store is unreachable or rejects a request, or if the location
/// contains the archive of a different store.
pub async fn validate_location(
    archive: &ArchiveHandle,
    names: &[String],
) -> Result<(), ArchiveError> {
    let objects = archive.list_merged().await?;
    reject_other_application(archive, &objects).await?;
    resume::reject_other_store(archive, &objects, names)
}

/// Rejects a location whose `files/` was filled by something other than kvstore.
async fn reject_other_application(
    archive: &ArchiveHandle,
    objects: &[ArchiveObject],
) -> Result<(), ArchiveError> {
    if objects.is_empty() && archive.has_files().await? && !archive.exists(MARKER).await? {
        return Err(ArchiveError::Rejected(format!(
            "{} is not a kvstore archive, but it already contains objects under files/; set \
             --archive to an unused path",
            archive.location()
        )));
    }
    Ok(())
}

async fn initialize_location(
    archive: &ArchiveHandle,
    source: &dyn ArchiveSource,
) -> Result<(), ArchiveError> {
    let objects = archive.list_merged().await?;
    reject_other_application(archive, &objects).await?;

    // A node that has not joined its cluster yet has no store name to compare with the archive.
    // Such a node checks for a different store later, when it first becomes the leader.
    if let Some(store) = source.name() {
        let names = resume::store_and_origin_names(&store, source);
        resume::reject_other_store(archive, &objects, &names)?;
    }

    archive.put(PROBE.into(), Bytes::new()).await?;
    // Another node that starts at the same time may delete the probe first. A "not found" response
    // still proves the permission to read.
    let read = archive.exists(PROBE).await;
    archive.delete(vec![PROBE.into()]).await?;
    read?;

    archive.put(MARKER.into(), Bytes::new()).await?;
    save_location(archive, source);
    Ok(())
}

/// Saves the location in the data directory, so that later startups skip the checks of a first
/// startup.
///
/// A cluster node only saves the location after it has joined a cluster. Until then, the node
/// checks the archive at every startup. This prevents the node from bootstrapping a new cluster at
/// a location that holds the archive of a lost cluster.
fn save_location(archive: &ArchiveHandle, source: &dyn ArchiveSource) {
    if !archive.is_new_to(source) || source.name().is_none() {
        return;
    }

    if let Err(error) = source.save_progress(archive.location(), None) {
        context::report_progress_file_error(&error);
    }
}

async fn run(context: Arc<ArchiverContext>) {
    while !context.abort.is_cancelled() {
        // Read this first, so that a shutdown that begins during a round gets one more round.
        let is_last_round = context.finish.is_cancelled();
        save_location(&context.archive, &*context.source);

        match (context.source.role(), context.source.name()) {
            (ArchiveRole::Leader, Some(store)) => {
                let end = session(&context, store.into()).await;
                if end == SessionEnd::Finished {
                    return;
                }
            }
            // The leader archives the log, so a follower need not keep any log for the archive.
            (ArchiveRole::Follower, _) => context.source.retain_after(RETAIN_NO_LOG),
            (ArchiveRole::Leader, None) | (ArchiveRole::Unknown, _) => {}
        }

        if is_last_round {
            return;
        }
        context.tick().await;
    }
}

#[derive(PartialEq, Eq)]
enum SessionEnd {
    /// The server is shutting down, and all writes are archived.
    Finished,
    /// The node became a follower, or the archiver was aborted.
    Interrupted,
}

async fn session(context: &Arc<ArchiverContext>, store: Arc<str>) -> SessionEnd {
    *context.status.lock() = ArchiverStatus::for_new_session();
    let cancel = context.abort.child_token();

    let (end, ()) = tokio::join!(run_tasks(context, &store, &cancel), watch_role(context, &cancel));

    jobs::clear_all();
    // The default status reports no lag. An aborted session may leave writes unarchived, so it
    // keeps its status.
    if !context.abort.is_cancelled() {
        *context.status.lock() = ArchiverStatus::default();
        context.publish_metrics();
    }
    end
}

/// Scans the archive, and then runs the three tasks of a session until the log upload finishes or
/// the session is canceled.
async fn run_tasks(
    context: &Arc<ArchiverContext>,
    store: &Arc<str>,
    cancel: &CancellationToken,
) -> SessionEnd {
    let scanned_at = context.options.clock.now();
    let Some(cursor) = cancel.run_until_cancelled(resume(context, store)).await else {
        return SessionEnd::Interrupted;
    };

    let log = async {
        let upload =
            upload_log(context, store, cursor).then(|()| verify_before_exit(context, store));
        let is_finished = cancel.run_until_cancelled(upload).await.is_some();
        // The other tasks never finish on their own.
        cancel.cancel();
        if is_finished { SessionEnd::Finished } else { SessionEnd::Interrupted }
    };

    // Wait for a snapshot in progress instead of dropping it, because it holds a checkpoint and a
    // reference to the store.
    let (end, (), _) = tokio::join!(
        log,
        run_snapshot_schedule(context, store, scanned_at, cancel),
        cancel.run_until_cancelled(verify_periodically(context, store))
    );
    end
}

/// Publishes the metrics during a session, and cancels the session if the node becomes a follower.
async fn watch_role(context: &ArchiverContext, cancel: &CancellationToken) {
    while !cancel.is_cancelled() && context.source.role() != ArchiveRole::Follower {
        context.publish_metrics();
        cancel.run_until_cancelled(tokio::time::sleep(context.tick_interval())).await;
    }
    cancel.cancel();
}
