//! `Archiver`: writes the archive of a running store, on a thread of its own, for as long as this node is the one that does.
//!
//! A session begins with a listing (`resume.rs`). Then the log is uploaded (`follow.rs`) beside snapshots (`snapshot.rs`) and retention
//! (`survey.rs`), which `schedule.rs` takes turns with. A quiet store sends nothing.

mod backoff;
mod context;
mod follow;
mod resume;
mod schedule;
mod snapshot;
mod status;
mod survey;
mod upload;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kvstore_storage::{ArchiveHealth, ArchiveRole, ArchiveSource};
use tokio::{runtime::Handle, sync::oneshot, time::timeout};
use tokio_util::sync::DropGuard;

pub use self::context::ArchiverOptions;
use self::{context::Context, follow::follow, resume::resume, schedule::keep_snapshots, status::Status};
use crate::{
    archive::{Archive, LABEL},
    error::ArchiveError,
};

/// The object by which the first start finds out whether it may write and delete.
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
    pub async fn start(archive: Archive, source: Arc<dyn ArchiveSource>, options: ArchiverOptions) -> Result<Self, ArchiveError> {
        if archive.is_new_to(&*source) {
            adopt(&archive, &*source).await?;
        }
        status::describe_metrics();
        let (context, runtime, (end, ended)) = (Arc::new(Context::new(archive, source, options)), Handle::current(), oneshot::channel());
        let own = Arc::clone(&context);
        // Reading, compressing and signing would hold up the requests of an async worker.
        let work = move || {
            runtime.block_on(run(own));
            let _ = end.send(());
        };
        std::thread::Builder::new().name("archive".into()).spawn(work).map_err(ArchiveError::local)?;
        Ok(Self { _abort: context.abort.clone().drop_guard(), context, ended })
    }

    /// Gives its state at any time; `None` while another node archives, and after the end.
    pub fn health(&self) -> impl Fn() -> Option<ArchiveHealth> + Send + Sync + use<> {
        let context = Arc::downgrade(&self.context);
        move || context.upgrade()?.health()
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

/// Refuses a place as the first start of a store would. `names`: the store's, and those of the stores that it was made from. Writes nothing.
///
/// # Errors
/// The storage refuses or does not answer, or the place holds another store.
pub async fn admits(archive: &Archive, names: &[String]) -> Result<(), ArchiveError> {
    resume::refuse_other_store(archive, &archive.list().await?, names)
}

async fn adopt(archive: &Archive, source: &dyn ArchiveSource) -> Result<(), ArchiveError> {
    let objects = archive.list().await?;
    // A node that has yet to join its cluster can't tell. Its session will.
    if let Some(store) = source.name() {
        resume::refuse_other_store(archive, &objects, &resume::names(&store, source))?;
    }
    archive.put(PROBE.into(), Bytes::new()).await?;
    archive.delete(vec![PROBE.into()]).await?;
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
            let finished = cancel.run_until_cancelled(follow(context, &store, cursor)).await;
            cancel.cancel();
            finished
        };
        // A snapshot is waited for: it holds a checkpoint, and the store.
        tokio::join!(log, keep_snapshots(context, &store, &cancel)).0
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
