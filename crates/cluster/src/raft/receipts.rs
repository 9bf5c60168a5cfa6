//! Determines the outcome of a forwarded request from the forwarding node's own log.
//!
//! A *receipt* is a copy of a request's response, which the leader logs together with the request's
//! writes. The leader commits a request only in the term that its ID names. If the leader
//! disappears, the forwarding node therefore either applies the receipt, or first applies an entry
//! of a later term, which proves that the request will never be applied. A commit must thus log its
//! receipts even if its writes cancel out.
//!
//! The forwarding node calls `register` before it sends a request, and then waits on the returned
//! `PendingReceipt`. The first of these calls determines the outcome:
//!
//! | Call | Event | Outcome |
//! |---|---|---|
//! | `applied` | The receipt was applied | `Applied`, or `Unknown` if the response is omitted |
//! | `reached_term` | An entry of a later term is next | `Discarded` |
//! | `revoked` | The leader promised never to commit the request | `Discarded` |
//! | `abandon` | Receipts may have been missed, as after a snapshot | `Unknown` |
//!
//! A record stores its receipts one after another, in one metadata item:
//!
//! ```text
//! receipt   sender (8 bytes), sequence, response (empty if it was too large)
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use kvstore_embedded::replication::{CommitRecord, RECEIPTS_META_KEY};
use kvstore_types::{
    DecodeError, ForwardId, Outcome, Receipt, WriteBatch,
    encoding::{Reader as _, Writer as _},
};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::transport::batch_codec::WireOutcome as _;

/// Once the receipts of a record have reached this size, only short responses are added.
const RECORD_BYTES_MAX: usize = 4 << 20;
const SHORT_RESPONSE_BYTES_MAX: usize = 1 << 10;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LoggedOutcome {
    Applied(Bytes),
    /// The request will never be applied.
    Discarded,
    /// The log cannot provide a response, for this reason.
    Unknown(&'static str),
}

/// The requests that this node has forwarded and is still waiting for.
pub(crate) struct ReceiptTracker {
    sender: u64,
    state: Mutex<TrackedRequests>,
}

#[derive(Default)]
struct TrackedRequests {
    last_sequence: u64,
    applied_term: u64,
    /// The requests without an outcome, by sequence number.
    waiting: BTreeMap<u64, WaitingRequest>,
}

struct WaitingRequest {
    term: u64,
    waiter: oneshot::Sender<LoggedOutcome>,
}

/// A request that is tracked until this value is dropped.
pub(crate) struct PendingReceipt<'a> {
    pub(crate) id: ForwardId,
    tracker: &'a ReceiptTracker,
    outcome: oneshot::Receiver<LoggedOutcome>,
}

impl ReceiptTracker {
    /// `sender` must be random, because the log may have receipts from before a restart.
    pub(crate) fn new(sender: u64) -> Self {
        Self { sender, state: Mutex::default() }
    }

    /// Registers a request before it is sent. Returns `None` if its term has already ended.
    pub(crate) fn register(&self, term: u64) -> Option<PendingReceipt<'_>> {
        let (waiter, outcome) = oneshot::channel();
        let mut state = self.state.lock();
        if state.applied_term > term {
            return None;
        }

        state.last_sequence += 1;
        let id = ForwardId::new(term, self.sender, state.last_sequence);
        state.waiting.insert(id.sequence, WaitingRequest { term, waiter });
        Some(PendingReceipt { id, tracker: self, outcome })
    }

    /// Returns an ID that is at least as high as those of all requests so far.
    pub(crate) fn last_id(&self, term: u64) -> ForwardId {
        ForwardId::new(term, self.sender, self.state.lock().last_sequence)
    }

    /// Reports that the next entry to be applied has this term.
    pub(crate) fn reached_term(&self, term: u64) {
        let previous = std::mem::replace(&mut self.state.lock().applied_term, term);
        if previous < term {
            self.resolve(&LoggedOutcome::Discarded, |_, request_term| request_term < term);
        }
    }

    /// Reports that no further entry can contain the requests up to `last` in its term.
    pub(crate) fn revoked(&self, last: ForwardId) {
        self.resolve(&LoggedOutcome::Discarded, |sequence, term| {
            term == last.term && sequence <= last.sequence
        });
    }

    /// Reports that this node may have missed receipts.
    pub(crate) fn abandon(&self, reason: &'static str) {
        self.resolve(&LoggedOutcome::Unknown(reason), |_, _| true);
    }

    /// Delivers the receipts of a record that this node has applied.
    pub(crate) fn applied(&self, record: &CommitRecord) {
        for (_, receipts) in record.meta.iter().filter(|(name, _)| name == RECEIPTS_META_KEY) {
            if self.deliver(receipts).is_err() {
                self.abandon("the log has an invalid receipt");
            }
        }
    }

    fn deliver(&self, mut receipts: &[u8]) -> Result<(), DecodeError> {
        while !receipts.is_empty() {
            let sender = u64::from_le_bytes(receipts.take_array()?);
            let sequence = receipts.take_varint()?;
            let response = receipts.take_bytes()?;
            if sender != self.sender {
                continue;
            }

            // There is no waiter if the request was canceled or already has an outcome.
            let Some(request) = self.state.lock().waiting.remove(&sequence) else { continue };
            let outcome = if response.is_empty() {
                LoggedOutcome::Unknown(
                    "the write was applied, but its response was too large to recover",
                )
            } else {
                LoggedOutcome::Applied(Bytes::copy_from_slice(response))
            };
            let _ = request.waiter.send(outcome);
        }
        Ok(())
    }

    /// Sends `outcome` to each waiting request whose sequence number and term satisfy `matches`.
    fn resolve(&self, outcome: &LoggedOutcome, matches: impl Fn(u64, u64) -> bool) {
        let mut state = self.state.lock();
        let resolved =
            state.waiting.extract_if(.., |sequence, request| matches(*sequence, request.term));
        for (_, request) in resolved {
            let _ = request.waiter.send(outcome.clone());
        }
    }
}

impl PendingReceipt<'_> {
    /// Waits for the outcome. This must not be called again after it has returned.
    pub(crate) async fn outcome(&mut self) -> LoggedOutcome {
        (&mut self.outcome).await.unwrap_or(LoggedOutcome::Unknown("the node has stopped"))
    }
}

impl Drop for PendingReceipt<'_> {
    fn drop(&mut self) {
        if !self.outcome.is_terminated() {
            self.tracker.state.lock().waiting.remove(&self.id.sequence);
        }
    }
}

/// Adds the receipts of a successful batch to a record.
pub(crate) fn add_receipts(record: &mut CommitRecord, batch: &WriteBatch, outcome: &Outcome) {
    // The batches of a commit group share one metadata item, so extend it if it exists.
    let earlier = record.meta.pop_if(|(name, _)| name == RECEIPTS_META_KEY);
    let (name, mut out) = earlier.unwrap_or_else(|| (RECEIPTS_META_KEY.to_owned(), Vec::new()));

    for (id, receipt) in batch.receipts() {
        let mut encoded = Vec::new();
        let response = match receipt {
            Receipt::Outcome => {
                encoded.reserve(128);
                outcome.encode(&mut encoded);
                &encoded[..]
            }
            Receipt::Response(response) => response,
            // This is `Receipt::TooLarge`.
            _ => &[],
        };

        put_receipt(&mut out, id, response);
    }

    record.meta.push((name, out));
}

/// Appends a receipt to the receipts of a record. A response that is too large is left empty.
fn put_receipt(out: &mut Vec<u8>, id: &ForwardId, response: &[u8]) {
    let limit =
        if out.len() < RECORD_BYTES_MAX { Receipt::BYTES_MAX } else { SHORT_RESPONSE_BYTES_MAX };

    out.extend(id.sender.to_le_bytes());
    out.put_varint(id.sequence);
    out.put_bytes(if response.len() <= limit { response } else { &[] });
}
