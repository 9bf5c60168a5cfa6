//! Defines `LogTail`, the task that follows the end of the change log for all readers of a node.
//!
//! The task calls `kv_advance()` whenever a reader requests that, which makes new commits readable.
//! While readers are waiting for changes, it also polls the log and keeps the recent commits in
//! memory, so that the load on the database does not grow with the number of readers.

use std::time::Duration;

use kvstore_storage::StoreError;
use kvstore_types::{FeedQuery, Projection};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout_at},
};

use super::{
    advance::{AdvanceTimeout, LogEnd, advance_log},
    log::read_segment,
    numbering_calls::NumberingCalls,
    recent_commits::{RecentCommits, RecentSegment},
    waiting_readers::{WaitingReaderGuard, WaitingReaders},
};
use crate::database::{
    limits::{
        FEED_CALL_INTERVAL_MS_MIN, FEED_POLL_CHANGES_MAX, FEED_POLL_MS, FEED_RECENT_BYTES_MAX,
    },
    pool::ConnectionPool,
};

pub(super) struct LogTail {
    pub(super) calls: NumberingCalls,
    readers: WaitingReaders,
    /// Subscribers are notified whenever the end of the log moves or cursors become invalid.
    pub(super) recent: watch::Sender<RecentCommits>,
}

impl LogTail {
    pub(super) fn new() -> Self {
        Self {
            calls: NumberingCalls::new(),
            readers: WaitingReaders::default(),
            recent: watch::Sender::default(),
        }
    }

    /// Returns an end of the log that follows all writes that have been acknowledged.
    pub(super) async fn end(&self) -> Result<LogEnd, StoreError> {
        self.calls.wait_for(self.calls.next_call()).await
    }

    /// Registers a reader that waits for changes. The task polls the log until the guard is dropped.
    pub(super) fn follow(&self, query: &FeedQuery) -> WaitingReaderGuard<'_> {
        // The task does not poll while there are no readers, so the first reader must wake it.
        self.readers.register(query, || self.calls.request_call())
    }

    /// Ends all current and future waits.
    pub(super) fn stop(&self) {
        self.calls.stop();
        self.recent.send_modify(|recent| recent.is_stopped = true);
    }

    pub(super) async fn run(&self, pool: &ConnectionPool) {
        // The end of the commits in memory, if there are any.
        let mut recent_end = None;
        let mut time_limit = AdvanceTimeout::Usual;

        self.calls.requested().await;
        loop {
            let started_at = Instant::now();
            let call = self.calls.begin_call();
            let result = advance_log(pool, time_limit).await;
            time_limit = time_limit.after_call(started_at.elapsed(), &result);

            let is_polling = self.readers.needs_polling();
            match result {
                Ok(log_end) if is_polling => {
                    self.extend_recent(pool, recent_end, log_end).await;
                    recent_end = Some(log_end);
                }
                // The recent commits stay valid while the database is unavailable.
                Err(StoreError::Rejected(_)) if is_polling => {}
                _ => {
                    self.recent.send_modify(RecentCommits::clear);
                    recent_end = None;
                }
            }
            self.calls.finish_call(call, result);

            if is_polling {
                let next_poll = started_at + Duration::from_millis(FEED_POLL_MS);
                let _ = timeout_at(next_poll, self.calls.requested()).await;
            } else {
                self.calls.requested().await;
            }
            sleep_until(started_at + Duration::from_millis(FEED_CALL_INTERVAL_MS_MIN)).await;
        }
    }

    /// Brings the commits in memory up to `log_end`. If that is not possible, they start again at
    /// `log_end`, and readers that are behind it query the tables.
    async fn extend_recent(
        &self,
        pool: &ConnectionPool,
        recent_end: Option<LogEnd>,
        log_end: LogEnd,
    ) {
        let new_commits = match recent_end {
            Some(from) if from == log_end => return,
            Some(from) => read_recent(pool, from, log_end, &self.readers.value_prefixes()).await,
            None => None,
        };

        self.recent.send_modify(|recent| match new_commits {
            Some(segment) => recent.push(segment),
            None => recent.restart_after(log_end.id),
        });
    }
}

/// Reads the commits from `from` to `end`, with their values if those are small enough. Returns
/// `None` if there are too many changes, if they cannot be read, or if the log was restarted in
/// between, for example by a restore.
async fn read_recent(
    pool: &ConnectionPool,
    from: LogEnd,
    end: LogEnd,
    value_prefixes: &[Box<str>],
) -> Option<RecentSegment> {
    // `total_bytes` accumulates the size of all changes, so the difference is the size of the new
    // changes. The total can only decrease if the log was restarted.
    let new_bytes = end.total_bytes.checked_sub(from.total_bytes)?;
    let is_small = new_bytes <= FEED_RECENT_BYTES_MAX;
    let value_prefixes = if is_small { value_prefixes } else { &[] };

    let query = FeedQuery {
        after: from.id.cursor_after(),
        prefix: "".into(),
        limit: FEED_POLL_CHANGES_MAX,
        projection: Projection::Header,
    };
    // Positions number the commits, so this bounds the number of commits as well as of changes.
    let until = end.id.position.min(from.id.position + FEED_POLL_CHANGES_MAX as u64);
    let segment = read_segment(pool, &query, until, value_prefixes).await.ok()?;

    let is_complete = segment.start == from.id && segment.end() == end.id;
    is_complete.then(|| RecentSegment::new(segment))
}
