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
    pub(crate) writes: Vec<Write>,
    /// The expected revision of a conditional write.
    pub(crate) if_match: Option<u64>,
    /// The idempotency key.
    pub(crate) idempotency: Option<String>,
    /// The logical time of its invocation, in the order of all invocations and responses.
    pub(crate) invoked: u64,
    pub(crate) invoked_at: Instant,
    pub(crate) answer: Answer,
}

/// A change to one key.
#[derive(Debug, Clone)]
pub(crate) struct Write {
    pub(crate) key: String,
    pub(crate) change: Change,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    Put { length: usize, ttl: Option<Duration> },
    Delete,
}

/// The outcome of a request, as far as it is known.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Answer {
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
            Change::Put { length, .. } => Some(value::value(self.id, item, length)),
            Change::Delete => None,
        }
    }
}

/// The requests since the last restart, and the counters for ids and logical time.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    ops: Vec<Op>,
    next_id: u64,
    time: u64,
}

/// A handle to a recorded request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ticket {
    pub(crate) id: u64,
    index: usize,
}

impl Journal {
    /// Records a request before it is sent. `again` is the id of the original request if this one repeats it.
    pub(crate) fn begin(
        &self,
        again: Option<u64>,
        writes: Vec<Write>,
        if_match: Option<u64>,
        idempotency: Option<String>,
    ) -> Ticket {
        let mut inner = self.inner.lock();
        let id = again.unwrap_or_else(|| {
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
            idempotency,
            invoked,
            invoked_at: Instant::now(),
            answer: Answer::Unknown,
        });
        Ticket { id, index }
    }

    /// Records that the request was applied.
    pub(crate) fn applied(&self, ticket: Ticket, revision: Option<u64>) {
        let mut inner = self.inner.lock();
        inner.time += 1;
        let completed = inner.time;
        inner.set(ticket, Answer::Applied { revision, completed, completed_at: Instant::now() });
    }

    /// Records that the request was not applied.
    pub(crate) fn not_applied(&self, ticket: Ticket) {
        self.inner.lock().set(ticket, Answer::NotApplied);
    }

    /// The recorded request.
    pub(crate) fn op(&self, ticket: Ticket) -> Option<Op> {
        self.inner.lock().ops.get(ticket.index).cloned()
    }

    /// Removes and returns all requests. All tasks that use the journal must have ended.
    pub(crate) fn take(&self) -> Vec<Op> {
        std::mem::take(&mut self.inner.lock().ops)
    }
}

impl Inner {
    fn set(&mut self, ticket: Ticket, answer: Answer) {
        if let Some(op) = self.ops.get_mut(ticket.index) {
            debug_assert_eq!(op.id, ticket.id, "a ticket outlived its journal");
            op.answer = answer;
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
pub(crate) fn forget_answers_after(cut_at: Instant, ops: &mut [Op]) {
    for op in ops {
        if matches!(op.answer, Answer::Applied { completed_at, .. } if completed_at > cut_at) {
            op.answer = Answer::Unknown;
        }
    }
}

/// The write unavailability: the longest time after this moment without an acknowledged write.
pub(crate) fn longest_gap(ops: &[Op], since: Instant) -> Duration {
    let acknowledged = ops.iter().filter_map(|op| match op.answer {
        Answer::Applied { completed_at, .. } if completed_at > since => Some(completed_at),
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
