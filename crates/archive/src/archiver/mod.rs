//! Writes the archive of a running store on a dedicated thread, which runs `session.rs`. In a
//! cluster, a node only archives while it is the leader.
//!
//! Two cancellation tokens stop the thread:
//!
//! - `finish` asks the archiver to upload the remaining log and then exit. `Archiver::stop` cancels
//!   it first.
//! - `abort` stops everything at once, when the time limit of `stop` expires or the handle is
//!   dropped.

mod assess;
mod backoff;
mod context;
mod cursor;
mod expected;
mod jobs;
mod location;
mod log_upload;
mod resume;
mod schedule;
mod session;
mod snapshot;
mod status;
mod upload;
mod verify;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use kvstore_storage::{ArchiveControl, ArchiveHealth, ArchiveSource};
use tokio::{runtime::Handle, sync::oneshot, time::timeout};
use tokio_util::sync::DropGuard;

use self::{context::ArchiverContext, location::initialize_location};
pub use self::{context::ArchiverOptions, location::validate_location};
use crate::{archive::ArchiveHandle, error::ArchiveError};

/// How long to wait for canceled work to release the store.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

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
                runtime.block_on(session::run(thread_context));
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
