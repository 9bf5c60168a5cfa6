//! When snapshots are taken, and when retention runs.
//!
//! A snapshot is due where the log has none of this store to go on from, after a day with writes, and after much log. A survey follows each, and
//! deletes what has expired; in the first hour after a start that is put off. While uploads fail, retention runs
//! without a snapshot: the storage may be full.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio_util::sync::CancellationToken;

use super::{
    backoff::Backoff,
    context::Context,
    snapshot::take_snapshot,
    survey::{Retention, survey},
};
use crate::{
    error::ArchiveError,
    history::minus,
    limits::{DAY, RETENTION_DELAY, RETENTION_WHILE_FAILING, SNAPSHOT_LOG_BYTES, SNAPSHOT_RETRY_WAIT_MAX},
};

/// Runs until it is cancelled, and has let go of its checkpoint.
pub(super) async fn keep_snapshots(context: &Arc<Context>, store: &Arc<str>, cancel: &CancellationToken) {
    let (mut backoff, mut gaps, mut retention) = (Backoff::default(), 0, Retention::Done);
    let mut made_room = context.started;
    while !cancel.is_cancelled() {
        let gaps_now = context.status.lock().gaps;
        if std::mem::replace(&mut gaps, gaps_now) != gaps_now {
            // The storage has just taken a marker.
            backoff = Backoff::default();
        }
        let now = context.options.clock.now();
        let may_delete = minus(now, RETENTION_DELAY) >= context.started;
        let is_failing = backoff.failures() > 0 || context.status.lock().log_problem.is_some();
        if is_failing && may_delete && minus(now, RETENTION_WHILE_FAILING) >= made_room {
            made_room = now;
            // A storage that is away is reported by the uploads.
            let _ = cancel.run_until_cancelled(survey(context, store, may_delete)).await;
        }
        let is_survey_due = retention == Retention::Due || retention == Retention::PutOff && may_delete;
        let began = Instant::now();
        let step = if !backoff.is_over(context) {
            None
        } else if is_snapshot_due(context, store) {
            Some(take_snapshot(context, store, cancel).await.map(|()| Retention::Due))
        } else if is_survey_due && !context.finish.is_cancelled() {
            cancel.run_until_cancelled(confirm(context, store, may_delete)).await
        } else {
            None
        };
        match step {
            _ if cancel.is_cancelled() => {}
            None => drop(cancel.run_until_cancelled(context.tick()).await),
            // A storage that does not keep what it takes must not be sent one snapshot after the other.
            Some(Ok(Retention::Due)) => (retention, context.status.lock().snapshot_problem) = (Retention::Due, None),
            Some(Ok(next)) => (retention, backoff, context.status.lock().snapshot_problem) = (next, Backoff::default(), None),
            Some(Err(error)) => {
                // Reading all tables again and again would take the disk from requests.
                let least = if backoff.failures() == 0 { Duration::ZERO } else { began.elapsed().min(SNAPSHOT_RETRY_WAIT_MAX) };
                if let Some(next_try_in_seconds) = backoff.fail(context, least) {
                    tracing::error!(%error, next_try_in_seconds, "a snapshot or the retention of the archive failed; what it has stays");
                }
                context.status.lock().snapshot_problem = Some(error.to_string());
            }
        }
    }
}

/// The survey after a snapshot, which has to show it.
async fn confirm(context: &Context, store: &str, may_delete: bool) -> Result<Retention, ArchiveError> {
    let retention = survey(context, store, may_delete).await?;
    let is_there = context.status.lock().base.is_some();
    if is_there { Ok(retention) } else { Err(ArchiveError::Missing("the snapshot that was just stored, or the log after it,".into())) }
}

fn is_snapshot_due(context: &Context, store: &Arc<str>) -> bool {
    let (end, now) = (context.source.end().0.number, context.options.clock.wall());
    let status = context.status.lock();
    let Some(base) = &status.base else { return !status.has_open_gap };
    // One that was taken by a clock far ahead counts as old.
    let is_old = base.newest.taken().is_some_and(|taken| taken <= minus(now, DAY) || now <= minus(taken, DAY));
    let is_outdated = end > base.newest.last.number && is_old || status.log_bytes >= SNAPSHOT_LOG_BYTES;
    !context.finish.is_cancelled() && (base.newest.store != *store || is_outdated)
}
