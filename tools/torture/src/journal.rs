//! The client-side journal, which records each request with its timing and outcome. It survives
//! server crashes because it lives in the memory of the test process.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::value;

/// A request and its outcome.
#[derive(Debug, Clone)]
pub(crate) struct JournalOperation {
    pub(crate) id: u64,
    pub(crate) writes: Vec<KeyWrite>,
    /// The expected revision of a conditional write.
    pub(crate) if_match: Option<u64>,
    /// The idempotency key.
    pub(crate) idempotency_key: Option<String>,
    /// The logical time of the invocation. Logical time orders all invocations and responses.
    pub(crate) invoked: u64,
    pub(crate) invoked_at: Instant,
    pub(crate) outcome: ObservedOutcome,
}

/// A change to one key.
#[derive(Debug, Clone)]
pub(crate) struct KeyWrite {
    pub(crate) key: String,
    pub(crate) change: JournalKeyChange,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JournalKeyChange {
    Put { length: usize, ttl: Option<Duration> },
    Delete,
}

/// The outcome of a request, as far as the client knows.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ObservedOutcome {
    /// There was no response, or the response reported an unknown outcome.
    Unknown,
    /// The request had no effect and never will.
    NotApplied,
    Applied {
        /// `None` for a delete, whose response has no revision.
        revision: Option<u64>,
        completed: u64,
        completed_at: Instant,
    },
}

impl JournalOperation {
    /// Returns the value that the request writes at index `item`.
    pub(crate) fn value(&self, item: usize) -> Option<Bytes> {
        match self.writes.get(item)?.change {
            JournalKeyChange::Put { length, .. } => Some(value::value(self.id, item, length)),
            JournalKeyChange::Delete => None,
        }
    }
}

/// The requests since the last restart, plus the counters for IDs and logical time.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    inner: Mutex<JournalState>,
}

#[derive(Debug, Default)]
struct JournalState {
    ops: Vec<JournalOperation>,
    next_id: u64,
    time: u64,
}

/// A handle to a recorded request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RequestHandle {
    pub(crate) id: u64,
    index: usize,
}

impl Journal {
    /// Records a request before it is sent. If the request is a retry, `retry_of` is the ID of the
    /// original.
    pub(crate) fn begin(
        &self,
        retry_of: Option<u64>,
        writes: Vec<KeyWrite>,
        if_match: Option<u64>,
        idempotency_key: Option<String>,
    ) -> RequestHandle {
        let mut inner = self.inner.lock();
        let id = retry_of.unwrap_or_else(|| {
            inner.next_id += 1;
            inner.next_id
        });
        inner.time += 1;
        let invoked = inner.time;
        let index = inner.ops.len();
        inner.ops.push(JournalOperation {
            id,
            writes,
            if_match,
            idempotency_key,
            invoked,
            invoked_at: Instant::now(),
            outcome: ObservedOutcome::Unknown,
        });
        RequestHandle { id, index }
    }

    /// Records that the request was applied.
    pub(crate) fn applied(&self, handle: RequestHandle, revision: Option<u64>) {
        let mut inner = self.inner.lock();
        inner.time += 1;
        let completed = inner.time;
        inner.set(
            handle,
            ObservedOutcome::Applied { revision, completed, completed_at: Instant::now() },
        );
    }

    /// Records that the request was not applied.
    pub(crate) fn not_applied(&self, handle: RequestHandle) {
        self.inner.lock().set(handle, ObservedOutcome::NotApplied);
    }

    /// Returns a copy of the recorded request.
    pub(crate) fn op(&self, handle: RequestHandle) -> Option<JournalOperation> {
        self.inner.lock().ops.get(handle.index).cloned()
    }

    /// Removes and returns all requests. All tasks that use the journal must have finished.
    pub(crate) fn take(&self) -> Vec<JournalOperation> {
        std::mem::take(&mut self.inner.lock().ops)
    }
}

impl JournalState {
    fn set(&mut self, handle: RequestHandle, outcome: ObservedOutcome) {
        if let Some(op) = self.ops.get_mut(handle.index) {
            assert_eq!(op.id, handle.id, "a request handle outlived its journal");
            op.outcome = outcome;
        }
    }
}

/// Returns all keys that the requests write.
pub(crate) fn keys(ops: &[JournalOperation]) -> BTreeSet<&str> {
    ops.iter().flat_map(|op| &op.writes).map(|write| write.key.as_str()).collect()
}

/// Marks requests that were acknowledged after a power cut as unknown, because a real machine
/// without power sends no responses.
///
/// In this simulation the process keeps running briefly, and Linux may report success for a sync
/// that the file system shutdown interrupted. A sync calls the kernel function
/// `jbd2_complete_transaction` to wait for the ext4 transaction that last changed the file. If that
/// transaction no longer exists, the function returns success without checking whether the ext4
/// journal was aborted.
pub(crate) fn discard_acks_after(cut_at: Instant, ops: &mut [JournalOperation]) {
    for op in ops {
        if matches!(op.outcome, ObservedOutcome::Applied { completed_at, .. } if completed_at > cut_at)
        {
            op.outcome = ObservedOutcome::Unknown;
        }
    }
}

/// Returns the write outage, which is the longest interval after `since` without an acknowledged
/// write.
pub(crate) fn longest_write_outage(ops: &[JournalOperation], since: Instant) -> Duration {
    let acknowledged = ops.iter().filter_map(|op| match op.outcome {
        ObservedOutcome::Applied { completed_at, .. } if completed_at > since => Some(completed_at),
        _ => None,
    });
    let mut times: Vec<_> = acknowledged.chain([since]).collect();
    times.sort_unstable();
    let gaps = times
        .iter()
        .zip(times.iter().skip(1))
        .map(|(earlier, later)| later.saturating_duration_since(*earlier));
    gaps.max().unwrap_or(Duration::MAX)
}
