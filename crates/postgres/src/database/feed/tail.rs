//! Defines `RecentChanges`, the task that finds the end of the change log for all readers of a node.
//!
//! A commit is readable only after a *call* of the SQL function `kv_advance()` has numbered it. The
//! task makes one call at a time, and serves readers in two ways:
//!
//! - A reader that must see all acknowledged writes passes the result of `next_call` to `end`. A
//!   call that is already running may have missed such a write, so the reader waits for the next
//!   call. Concurrent readers share that call.
//! - A reader that waits for changes holds the guard from `follow` and subscribes to `recent`. The
//!   task then polls the log and keeps the recent commits in memory, so that the load on the
//!   database does not grow with the number of readers.
//!
//! A commit's number is its *position*, and a `Segment` is a run of consecutive commits. After a
//! restore or a failover, a position can be assigned to another commit, so a commit's ID also
//! includes its timestamp.

use std::{
    collections::{HashMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use kvstore_storage::{RejectionReason, StoreError};
use kvstore_types::{ChangeEvent, FeedQuery, Key, Projection};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep_until, timeout, timeout_at},
};

use super::{
    log::LogEnd,
    segment::{LoggedChange, Segment},
};
use crate::database::{
    error::{is_contention, response_timeout_error},
    limits::{
        DATABASE_LOCK_RETRY_MS_MAX, DATABASE_RESPONSE_MS_MAX, FEED_ADVANCE_SECONDS_MAX,
        FEED_CALL_INTERVAL_MS_MIN, FEED_LINGER_MS, FEED_POLL_CHANGES_MAX, FEED_POLL_MS,
        FEED_RECENT_BYTES_MAX, FEED_RECENT_SEGMENTS_MAX, FEED_VALUE_PREFIXES_MAX,
    },
    shared::PostgresState,
};

/// The commits that one poll found, with all their changes. Values are omitted if no reader wants
/// them or if their total size is too large.
pub(super) struct RecentSegment {
    pub(super) segment: Segment,
    sorted_keys: Vec<Key>,
    bytes: u64,
}

impl RecentSegment {
    fn new(segment: Segment) -> Self {
        let changes = segment.commits.iter().flat_map(|commit| &commit.changes);
        let bytes = changes.clone().map(bytes_in_memory).sum();

        let mut sorted_keys: Vec<_> = changes.map(|change| change.event.key().clone()).collect();
        sorted_keys.sort_unstable();

        Self { segment, sorted_keys, bytes }
    }

    pub(super) fn has_prefix(&self, prefix: &str) -> bool {
        let first = self.sorted_keys.partition_point(|key| key.as_str() < prefix);
        self.sorted_keys.get(first).is_some_and(|key| key.as_str().starts_with(prefix))
    }
}

fn bytes_in_memory(change: &LoggedChange) -> u64 {
    let value_bytes = match &change.event {
        ChangeEvent::Put(entry) => entry.value.as_ref().map_or(0, |value| value.len()),
        ChangeEvent::Deleted { .. } | ChangeEvent::Expired { .. } => 0,
    };
    (size_of::<LoggedChange>() + change.event.key().as_bytes().len() + value_bytes) as u64
}

#[derive(Default)]
pub(super) struct RecentCommits {
    /// Consecutive segments, oldest first.
    pub(super) segments: VecDeque<Arc<RecentSegment>>,
    pub(super) is_stopped: bool,
}

impl RecentCommits {
    /// Removes the oldest segments until the limits are met, but always keeps the newest one.
    fn evict_oldest(&mut self) {
        let mut bytes: u64 = self.segments.iter().map(|recent| recent.bytes).sum();
        while self.segments.len() > 1
            && (bytes > FEED_RECENT_BYTES_MAX || self.segments.len() > FEED_RECENT_SEGMENTS_MAX)
        {
            let Some(oldest) = self.segments.pop_front() else { break };
            bytes -= oldest.bytes;
        }
    }
}

/// The readers that are waiting for changes.
#[derive(Default)]
struct WaitingReaders {
    count: usize,
    last_left_at: Option<Instant>,
}

impl WaitingReaders {
    /// A watcher stops waiting while it sends a page, so polling continues for a short time after
    /// the last reader has left.
    fn needs_polling(&self) -> bool {
        let linger = Duration::from_millis(FEED_LINGER_MS);
        self.count > 0 || self.last_left_at.is_some_and(|at| at.elapsed() < linger)
    }
}

/// The waiting readers by the prefix whose values they want, or `None` if they want only headers.
type ReadersByPrefix = HashMap<Option<Box<str>>, WaitingReaders>;

/// Keeps the task polling until it is dropped.
pub(super) struct WaitingReaderGuard<'a> {
    readers: &'a Mutex<ReadersByPrefix>,
    prefix: Option<Box<str>>,
}

impl Drop for WaitingReaderGuard<'_> {
    fn drop(&mut self) {
        if let Some(readers) = self.readers.lock().get_mut(&self.prefix) {
            readers.count -= 1;
            readers.last_left_at = Some(Instant::now());
        }
    }
}

/// Identifies one of this node's calls of `kv_advance()`. The first call is 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CallNumber(u64);

pub(super) struct RecentChanges {
    started_calls: AtomicU64,
    /// The number and the result of the last call that has finished.
    last_call: watch::Sender<(CallNumber, Result<LogEnd, StoreError>)>,
    call_requested: Notify,
    waiting_readers: Mutex<ReadersByPrefix>,
    /// Subscribers are notified whenever the end of the log moves or cursors become invalid.
    pub(super) recent: watch::Sender<RecentCommits>,
}

impl RecentChanges {
    pub(super) fn new() -> Self {
        Self {
            started_calls: AtomicU64::new(0),
            // No reader waits for call 0, so this placeholder error is never returned.
            last_call: watch::Sender::new((CallNumber(0), Err(response_timeout_error()))),
            call_requested: Notify::new(),
            waiting_readers: Mutex::default(),
            recent: watch::Sender::default(),
        }
    }

    /// Returns the first call that is certain to see all writes that have been acknowledged.
    pub(super) fn next_call(&self) -> CallNumber {
        CallNumber(self.started_calls.load(Ordering::SeqCst) + 1)
    }

    /// Waits until the call of `kv_advance()` with the number `call`, or a later one, has finished,
    /// and returns the end of the log that it found. A call is retried if it times out because
    /// another node holds the function's advisory lock.
    pub(super) async fn end(&self, call: CallNumber) -> Result<LogEnd, StoreError> {
        let until = Instant::now() + Duration::from_millis(DATABASE_LOCK_RETRY_MS_MAX);
        let mut result = self.result_of(call).await;
        while result.as_ref().is_err_and(is_contention) && Instant::now() < until {
            result = self.result_of(self.next_call()).await;
        }
        result
    }

    async fn result_of(&self, call: CallNumber) -> Result<LogEnd, StoreError> {
        let has_started = call < self.next_call();
        if !has_started {
            self.call_requested.notify_one();
        }

        let mut last_call = self.last_call.subscribe();
        let finished = last_call.wait_for(|(number, _)| *number >= call);
        match timeout(Duration::from_millis(DATABASE_RESPONSE_MS_MAX), finished).await {
            Ok(Ok(finished)) => {
                let (_, result) = &*finished;
                result.clone()
            }
            Ok(Err(_)) | Err(_) => Err(response_timeout_error()),
        }
    }

    /// Registers a reader that waits for changes. The task polls the log until the guard is
    /// dropped.
    pub(super) fn follow(&self, query: &FeedQuery) -> WaitingReaderGuard<'_> {
        // PostgreSQL rejects strings with a NUL character, and no key has one.
        let wants_values = query.projection == Projection::Full && !query.prefix.contains('\0');
        let prefix = wants_values.then(|| query.prefix.clone());

        let mut waiting_readers = self.waiting_readers.lock();
        // The task does not poll while there are no readers, so the first reader must wake it.
        if waiting_readers.is_empty() {
            self.call_requested.notify_one();
        }

        waiting_readers.entry(prefix.clone()).or_default().count += 1;
        WaitingReaderGuard { readers: &self.waiting_readers, prefix }
    }

    /// Forgets the readers that have left, and returns whether any remain.
    fn has_readers(&self) -> bool {
        let mut waiting_readers = self.waiting_readers.lock();
        waiting_readers.retain(|_, readers| readers.needs_polling());
        !waiting_readers.is_empty()
    }

    /// Returns the prefixes of the keys whose values the waiting readers want. Too many prefixes
    /// are replaced by the empty prefix, which matches every key.
    fn value_prefixes(&self) -> Vec<Box<str>> {
        let waiting_readers = self.waiting_readers.lock();
        if waiting_readers.len() > FEED_VALUE_PREFIXES_MAX {
            return vec!["".into()];
        }
        waiting_readers.keys().flatten().cloned().collect()
    }

    /// Ends all current and future waits.
    pub(super) fn stop(&self) {
        let result = Err(RejectionReason::ShuttingDown.into());
        // The highest call number satisfies every waiter, and no later result can replace it.
        self.last_call.send_modify(|last| *last = (CallNumber(u64::MAX), result));
        self.recent.send_modify(|recent| recent.is_stopped = true);
    }

    pub(super) async fn run(&self, shared: &PostgresState) {
        // The end of the last segment in memory, if there is one.
        let mut loaded = None;
        // This replaces the usual timeout after a call has run out of time (see `next_timeout`).
        let mut extended_timeout = None;

        self.call_requested.notified().await;
        loop {
            let started_at = Instant::now();
            let call = CallNumber(self.started_calls.fetch_add(1, Ordering::SeqCst) + 1);
            let result = shared.advance_log(extended_timeout).await;
            extended_timeout = next_timeout(extended_timeout, started_at.elapsed(), &result);

            let is_polling = self.has_readers();
            if is_polling {
                loaded = self.update_recent(shared, loaded, &result).await;
            } else {
                loaded = None;
                self.clear_recent();
            }

            self.publish_result(call, result);
            self.wait_for_next_call(started_at, is_polling).await;
        }
    }

    /// Brings the commits in memory, which end at `loaded`, up to the end of the log that a call
    /// has found. Returns their new end.
    async fn update_recent(
        &self,
        shared: &PostgresState,
        loaded: Option<LogEnd>,
        result: &Result<LogEnd, StoreError>,
    ) -> Option<LogEnd> {
        match *result {
            Ok(end) => {
                if loaded != Some(end) {
                    self.load(shared, loaded, end).await;
                }
                Some(end)
            }
            // The recent commits stay valid while the database is unavailable.
            Err(StoreError::Rejected(_)) => loaded,
            Err(_) => {
                self.clear_recent();
                None
            }
        }
    }

    fn clear_recent(&self) {
        self.recent.send_modify(|recent| recent.segments.clear());
    }

    /// Passes the result of a call to those who wait for it, unless the task has been stopped.
    fn publish_result(&self, call: CallNumber, result: Result<LogEnd, StoreError>) {
        self.last_call.send_if_modified(|last| {
            let is_newer = call > last.0;
            if is_newer {
                *last = (call, result);
            }
            is_newer
        });
    }

    /// Waits until a call is requested or the next poll is due, and at least for the minimum
    /// interval between calls.
    async fn wait_for_next_call(&self, last_started_at: Instant, is_polling: bool) {
        let requested = self.call_requested.notified();
        if is_polling {
            let next_poll = last_started_at + Duration::from_millis(FEED_POLL_MS);
            let _ = timeout_at(next_poll, requested).await;
        } else {
            requested.await;
        }

        sleep_until(last_started_at + Duration::from_millis(FEED_CALL_INTERVAL_MS_MIN)).await;
    }

    /// Adds the commits from `from` to `end` to the recent ones. If that is not possible, the recent
    /// commits start again at `end`, and readers that are behind it query the tables.
    async fn load(&self, shared: &PostgresState, from: Option<LogEnd>, end: LogEnd) {
        let segment = match from {
            Some(from) => read_recent(shared, from, end, &self.value_prefixes()).await,
            None => None,
        };

        self.recent.send_modify(|recent| {
            let segment = match segment {
                Some(segment) => segment,
                None => {
                    recent.segments.clear();
                    // An empty segment tells readers where the commits in memory start.
                    RecentSegment::new(Segment { start: end.id, commits: Vec::new() })
                }
            };
            recent.segments.push_back(Arc::new(segment));
            recent.evict_oldest();
        });
    }
}

/// Doubles the timeout after a call that ran out of time. Otherwise a backlog that is too large for
/// one call would stop the feed forever. Such a backlog can build up if only nodes of an earlier
/// version run for several hours, because they do not number commits.
fn next_timeout<T>(
    extended: Option<Duration>,
    elapsed: Duration,
    result: &Result<T, StoreError>,
) -> Option<Duration> {
    let limit = extended.unwrap_or(Duration::from_millis(DATABASE_RESPONSE_MS_MAX));
    // A successful call restores the usual timeout.
    let Err(error) = result else { return None };
    if elapsed < limit {
        // The call may have failed because another node is working on the same backlog.
        return extended;
    }

    tracing::warn!(%error, "the database did not process the change log in time, so the change \
        feed is delayed; trying again with a longer timeout");
    Some((limit * 2).min(Duration::from_secs(FEED_ADVANCE_SECONDS_MAX)))
}

/// Reads the commits from `from` to `end`, with their values if those are small enough. Returns
/// `None` if there are too many changes, if they cannot be read, or if `from` and `end` belong to
/// different histories.
async fn read_recent(
    shared: &PostgresState,
    from: LogEnd,
    end: LogEnd,
    value_prefixes: &[Box<str>],
) -> Option<RecentSegment> {
    // `total_bytes` accumulates the size of all changes in a history, so the difference is the size
    // of the new changes. The total can only decrease if a new history has begun.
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
    let segment = shared.read_segment(&query, until, value_prefixes).await.ok()?;

    let is_complete = segment.start == from.id && segment.end() == end.id;
    is_complete.then(|| RecentSegment::new(segment))
}
