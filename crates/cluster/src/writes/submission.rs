//! A request that a node submits to the leader, and the decoding of its result.

use bytes::Bytes;
use kvstore_embedded::replication::deliberate_bug;
use kvstore_storage::{RejectionReason, StoreError};
use kvstore_types::DecodeError;

use crate::transport::{
    batch_codec::{WireOutcome, WriteReply, decode_write_reply},
    messages::{RECEIPTS_VERSION, RESTORE},
    peer_connection::PeerConnection,
    peers::ConnectionPurpose,
    value_codec::BodyReader,
};

/// A request of this size uses a separate connection, so that smaller ones do not wait behind it.
const BULK_REQUEST_BYTES_MIN: usize = 64 << 10;

/// A request for the leader.
pub(super) struct Submission<'a> {
    pub(super) kind: u8,
    pub(super) bytes: usize,
    pub(super) encode: &'a (dyn Fn() -> Bytes + Sync),
    /// Whether the request is applied at most once, no matter how often it is sent.
    pub(super) is_idempotent: bool,
    /// Returns whether the caller has stopped waiting, which ends the retries.
    pub(super) is_abandoned: &'a (dyn Fn() -> bool + Sync),
}

impl Submission<'_> {
    /// Returns the kind of connection for the request. The leader reads nothing more from a
    /// connection while a request waits for memory.
    pub(super) const fn purpose(&self) -> ConnectionPurpose {
        if self.bytes < BULK_REQUEST_BYTES_MIN {
            ConnectionPurpose::Writes
        } else {
            ConnectionPurpose::Bulk
        }
    }

    /// Returns whether the request may be sent again although the attempt that failed with `error`
    /// may have been applied.
    pub(super) const fn may_repeat_after(&self, error: &StoreError) -> bool {
        self.is_idempotent && matches!(error, StoreError::Unknown(_))
    }

    /// Returns whether `leader` can log a *receipt* for the request, which is a copy of its reply
    /// in the Raft log.
    pub(super) fn supports_receipt(&self, leader: &PeerConnection) -> bool {
        self.kind != RESTORE
            && leader.peer.version >= RECEIPTS_VERSION
            && !deliberate_bug::is_enabled("retries-blindly")
    }
}

/// The result of a submission.
pub(super) trait SubmissionResult: Sized {
    /// Decodes the leader's reply, and the number of entries that the leader had applied.
    fn from_reply(reply: &Bytes) -> Result<(WriteReply<Self>, u64), DecodeError>;
    fn from_receipt(response: Bytes) -> Result<Self, DecodeError>;
}

impl<T: WireOutcome> SubmissionResult for T {
    fn from_reply(reply: &Bytes) -> Result<(WriteReply<Self>, u64), DecodeError> {
        decode_write_reply(reply)
    }

    fn from_receipt(response: Bytes) -> Result<Self, DecodeError> {
        Self::decode(&mut BodyReader::new(&response))
    }
}

/// Returns the error for a request that may or may not have been applied.
pub(super) fn unknown(cause: impl ToString) -> StoreError {
    RejectionReason::LeaderUnreachable.outcome_unknown(cause)
}
