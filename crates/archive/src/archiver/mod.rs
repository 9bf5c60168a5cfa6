//! `Archiver`: writes the archive of a running store, on a thread of its own, for as long as this node is the one that does.
//!
//! A session begins with a scan of the archive (`resume.rs`). Three tasks then run concurrently: one uploads the log (`follow.rs`), one
//! takes snapshots and runs retention (`schedule.rs`), and one verifies that the archive is still intact (`verify.rs`).

mod assess;
mod backoff;
mod context;
mod expected;
mod follow;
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
use tokio_util::sync::DropGuard;

pub use self::context::ArchiverOptions;
use self::{
    context::Context,
    follow::follow,
    resume::resume,
    schedule::keep_snapshots,
    status::Status,
    verify::{keep_verifying, verify_before_exit},
};
use crate::{
    archive::{Archive, LABEL},
    error::ArchiveError,
    object::Object,
};

/// The object by which the first start finds out whether it may write, read and delete.
const PROBE: &str = "kvstore-first-start";
/// How long cancelled work may take to let go of the store.
const RELEASE_MAX: Duration = Duration::from_secs(1);

/// The handle of the archive's thread, which ends with it.
pub struct Archiver {
    context: Arc<Context>,
    ended: oneshot::Receiver<()>,
    _abort: DropGuard,
}

impl Archiver {
    /// Begins to archive. Only the first start with a place waits for the storage.
    ///
    /// # Errors
    /// At the first start: the storage refuses or does not answer, or the place holds another store.
    pub async fn start(
        archive: Archive,
        source: Arc<dyn ArchiveSource>,
        options: ArchiverOptions,
    ) -> Result<Self, ArchiveError> {
        if archive.is_new_to(&*source) {
            adopt(&archive, &*source).await?;
        }
        status::describe_metrics();
        let (context, runtime, (end, ended)) = (
            Arc::new(Context::new(archive, source, options)),
            Handle::current(),
            oneshot::channel(),
        );
        let own = Arc::clone(&context);
        // Reading, compressing and signing would hold up the requests of an async worker.
        let work = move || {
            runtime.block_on(run(own));
            let _ = end.send(());
        };
        std::thread::Builder::new()
            .name("archive".into())
            .spawn(work)
            .map_err(ArchiveError::local)?;
        Ok(Self { _abort: context.abort.clone().drop_guard(), context, ended })
    }

    /// Returns a handle for health reports and snapshot requests that does not keep the store open.
    #[must_use]
    pub fn control(&self) -> Arc<dyn ArchiveControl> {
        Arc::new(Control(Arc::downgrade(&self.context)))
    }

    /// Uploads the rest within a time, logs what is missing, and ends. Returns whether a restore has all.
    pub async fn stop(mut self, within: Duration) -> bool {
        self.context.finish.cancel();
        let is_in_time = timeout(within, &mut self.ended).await.is_ok();
        let missing = self.context.health().filter(|health| !health.behind.is_zero());
        if !is_in_time {
            self.context.abort.cancel();
            let _ = timeout(RELEASE_MAX, &mut self.ended).await;
        }
        let Some(ArchiveHealth { behind, problem, .. }) = missing else { return true };
        let problem = problem.as_deref().unwrap_or("the upload took longer than --drain-ms");
        tracing::error!(
            behind_seconds = behind.as_secs(),
            last_revision = self.context.source.end().1.revision.0,
            problem,
            "the archive lacks the last writes; the next start with it uploads them"
        );
        false
    }
}

struct Control(Weak<Context>);

impl ArchiveControl for Control {
    fn health(&self) -> Option<ArchiveHealth> {
        self.0.upgrade()?.health()
    }

    fn request_snapshot(&self) -> bool {
        let context = self.0.upgrade().filter(|context| context.health().is_some());
        context.map(|context| context.status.lock().snapshot_requests += 1).is_some()
    }
}

/// Refuses a place as the first start of a store would. `names`: the store's, and those of the stores that it was made from. Writes nothing.
///
/// # Errors
/// The storage refuses or does not answer, or the place holds another store.
pub async fn admits(archive: &Archive, names: &[String]) -> Result<(), ArchiveError> {
    let objects = archive.list_merged().await?;
    refuse_other_application(archive, &objects).await?;
    resume::refuse_other_store(archive, &objects, names)
}

async fn refuse_other_application(
    archive: &Archive,
    objects: &[Object],
) -> Result<(), ArchiveError> {
    if objects.is_empty() && archive.has_files().await? && !archive.exists(LABEL).await? {
        return Err(ArchiveError::Refused(format!(
            "{} is not a kvstore archive, but it already contains objects under files/; set --archive to an unused path",
            archive.place()
        )));
    }
    Ok(())
}

async fn adopt(archive: &Archive, source: &dyn ArchiveSource) -> Result<(), ArchiveError> {
    let objects = archive.list_merged().await?;
    refuse_other_application(archive, &objects).await?;
    // A node that has yet to join its cluster can't tell. Its session will.
    if let Some(store) = source.name() {
        resume::refuse_other_store(archive, &objects, &resume::names(&store, source))?;
    }
    archive.put(PROBE.into(), Bytes::new()).await?;
    // Another node that starts at the same time may delete the probe first. A "not found" response still proves the permission to read.
    let read = archive.exists(PROBE).await;
    archive.delete(vec![PROBE.into()]).await?;
    read?;
    archive.put(LABEL.into(), Bytes::new()).await?;
    note_place(archive, source);
    Ok(())
}

/// Until a node is part of a cluster each of its starts is a first one: it must not form a new cluster over the archive of a lost one.
fn note_place(archive: &Archive, source: &dyn ArchiveSource) {
    if archive.is_new_to(source)
        && source.name().is_some()
        && let Err(error) = source.note(archive.place(), None)
    {
        context::report_note(&error);
    }
}

async fn run(context: Arc<Context>) {
    while !context.abort.is_cancelled() {
        let is_last = context.finish.is_cancelled();
        note_place(&context.archive, &*context.source);
        let end = match (context.source.role(), context.source.name()) {
            (ArchiveRole::Leader, Some(store)) => Some(session(&context, store.into()).await),
            (ArchiveRole::Follower, _) => {
                context.source.hold_after(u64::MAX);
                None
            }
            _ => None,
        };
        if is_last || end == Some(SessionEnd::Finished) {
            return;
        }
        context.tick().await;
    }
}

#[derive(PartialEq, Eq)]
enum SessionEnd {
    /// The server stops, and the archive has all.
    Finished,
    Interrupted,
}

async fn session(context: &Arc<Context>, store: Arc<str>) -> SessionEnd {
    *context.status.lock() = Status::of_session();
    let cancel = context.abort.child_token();
    let work = async {
        let cursor = cancel.run_until_cancelled(resume(context, &store)).await?;
        let log = async {
            let finished = cancel
                .run_until_cancelled(
                    follow(context, &store, cursor).then(|()| verify_before_exit(context, &store)),
                )
                .await;
            cancel.cancel();
            finished
        };
        // A snapshot is waited for: it holds a checkpoint, and the store.
        tokio::join!(
            log,
            keep_snapshots(context, &store, &cancel),
            cancel.run_until_cancelled(keep_verifying(context, &store))
        )
        .0
    };
    let watch = async {
        while !cancel.is_cancelled() && context.source.role() != ArchiveRole::Follower {
            context.publish_metrics();
            cancel.run_until_cancelled(tokio::time::sleep(context.tick_length())).await;
        }
        cancel.cancel();
    };
    let (finished, ()) = tokio::join!(work, watch);
    if !context.abort.is_cancelled() {
        *context.status.lock() = Status::default();
        context.publish_metrics();
    }
    finished.map_or(SessionEnd::Interrupted, |()| SessionEnd::Finished)
}
