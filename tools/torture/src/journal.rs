//! The client-side journal: records each request, its time and its outcome. It survives crashes of the server, since it is in the memory
//! of the test process.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::value;

/// A request and its outcome.
#[derive(Debug, Clone)]
pub(crate) struct Op {
    pub(crate) id: u64,
    pub(crate) writes: Vec<KeyWrite>,
    /// The expected revision of a conditional write.
    pub(crate) if_match: Option<u64>,
    /// The idempotency key.
    pub(crate) idempotency_key: Option<String>,
    /// The logical time of its invocation, in the order of all invocations and responses.
    pub(crate) invoked: u64,
    pub(crate) invoked_at: Instant,
    pub(crate) outcome: RequestOutcome,
}

/// A change to one key.
#[derive(Debug, Clone)]
pub(crate) struct KeyWrite {
    pub(crate) key: String,
    pub(crate) change: KeyChange,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyChange {
    Put { length: usize, ttl: Option<Duration> },
    Delete,
}

/// The outcome of a request, as far as it is known.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RequestOutcome {
    /// No response, or one that says that the outcome is unknown.
    Unknown,
    /// The request had no effect, and will have none.
    NotApplied,
    Applied {
        /// `None` for a delete, whose response has no revision.
        revision: Option<u64>,
        completed: u64,
        completed_at: Instant,
    },
}

impl Op {
    /// The value that the request writes as item `item`.
    pub(crate) fn value(&self, item: usize) -> Option<Bytes> {
        match self.writes.get(item)?.change {
            KeyChange::Put { length, .. } => Some(value::value(self.id, item, length)),
            KeyChange::Delete => None,
        }
    }
}

/// The requests since the last restart, and the counters for ids and logical time.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    inner: Mutex<JournalState>,
}

#[derive(Debug, Default)]
struct JournalState {
    ops: Vec<Op>,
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
    /// Records a request before it is sent. `again` is the id of the original request if this one repeats it.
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
        inner.ops.push(Op {
            id,
            writes,
            if_match,
            idempotency_key,
            invoked,
            invoked_at: Instant::now(),
            outcome: RequestOutcome::Unknown,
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
            RequestOutcome::Applied { revision, completed, completed_at: Instant::now() },
        );
    }

    /// Records that the request was not applied.
    pub(crate) fn not_applied(&self, handle: RequestHandle) {
        self.inner.lock().set(handle, RequestOutcome::NotApplied);
    }

    /// The recorded request.
    pub(crate) fn op(&self, handle: RequestHandle) -> Option<Op> {
        self.inner.lock().ops.get(handle.index).cloned()
    }

    /// Removes and returns all requests. All tasks that use the journal must have ended.
    pub(crate) fn take(&self) -> Vec<Op> {
        std::mem::take(&mut self.inner.lock().ops)
    }
}

impl JournalState {
    fn set(&mut self, handle: RequestHandle, outcome: RequestOutcome) {
        if let Some(op) = self.ops.get_mut(handle.index) {
            debug_assert_eq!(op.id, handle.id, "a ticket outlived its journal");
            op.outcome = outcome;
        }
    }
}

/// All keys that the requests write.
pub(crate) fn keys(ops: &[Op]) -> BTreeSet<&str> {
    ops.iter().flat_map(|op| &op.writes).map(|write| write.key.as_str()).collect()
}

/// Treats responses after a power loss as unknown: a machine without power sends none. Here the process lives on for a moment, and
/// Linux may report success for a sync that the shutdown interrupted (`jbd2_complete_transaction` does not check for an aborted journal
/// if the transaction is gone).
pub(crate) fn discard_acks_after(cut_at: Instant, ops: &mut [Op]) {
    for op in ops {
        if matches!(op.outcome, RequestOutcome::Applied { completed_at, .. } if completed_at > cut_at)
        {
            op.outcome = RequestOutcome::Unknown;
        }
    }
}

/// The write unavailability: the longest time after this moment without an acknowledged write.
pub(crate) fn longest_write_outage(ops: &[Op], since: Instant) -> Duration {
    let acknowledged = ops.iter().filter_map(|op| match op.outcome {
        RequestOutcome::Applied { completed_at, .. } if completed_at > since => Some(completed_at),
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
