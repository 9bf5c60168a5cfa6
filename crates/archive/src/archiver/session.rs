//! The main loop of the archiver thread, which runs one session after another.
//!
//! A *session* is one period of archiving. It lasts until the server shuts down or the node becomes
//! a follower. It starts with a scan of the archive (`resume.rs`). Three tasks then run
//! concurrently: one uploads the log (`log_upload/mod.rs`), one takes snapshots and runs retention
//! (`schedule/mod.rs`), and one verifies that the archive is still intact (`verify/mod.rs`).

use std::sync::Arc;

use kvstore_storage::ArchiveRole;
use tokio_util::sync::CancellationToken;

use super::{
    context::ArchiverContext,
    jobs,
    location::save_location,
    log_upload::upload_log,
    resume::resume,
    schedule::run_snapshot_schedule,
    status::ArchiverStatus,
    verify::{verify_before_exit, verify_periodically},
};

/// Retaining the log after this record number retains nothing.
const RETAIN_NO_LOG: u64 = u64::MAX;

pub(super) async fn run(context: Arc<ArchiverContext>) {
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
    // This token ends the session, when the log upload finishes or the node becomes a follower.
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
        let upload = async {
            upload_log(context, store, cursor).await;
            verify_before_exit(context, store).await;
        };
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
