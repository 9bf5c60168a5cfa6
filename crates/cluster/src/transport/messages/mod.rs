//! The kinds of messages between nodes. The submodules encode their bodies.
//!
//! During an upgrade, a cluster contains nodes of two versions. Fields may be appended to a
//! message, because older nodes ignore trailing bytes. Any other change needs a new message kind,
//! which an older node declines.

mod append;
mod election;
#[cfg(test)]
mod tests;
mod tracked;

pub(crate) use self::{
    append::{decode_append, decode_append_reply, encode_append, encode_append_reply},
    election::{
        decode_transfer, decode_vote, decode_vote_reply, encode_transfer, encode_vote,
        encode_vote_reply,
    },
    tracked::{TrackedRequest, decode_forward_id, decode_tracked, encode_tracked, put_forward_id},
};

/// The version of the protocol between nodes, which each node states in the handshake.
pub(crate) const VERSION: u8 = 7;

// A reply has the same kind as its request, or the kind `FAILED`.
pub(crate) const FAILED: u8 = 1;
pub(crate) const APPEND: u8 = 2;
pub(crate) const VOTE: u8 = 3;
pub(crate) const PRE_VOTE: u8 = 4;
pub(crate) const TRANSFER_LEADER: u8 = 5;
pub(crate) const SNAPSHOT_CHUNK: u8 = 6;
pub(crate) const SNAPSHOT_END: u8 = 7;
pub(crate) const SNAPSHOT_OFFER: u8 = 8;
pub(crate) const WRITE: u8 = 16;
pub(crate) const RESTORE: u8 = 17;
pub(crate) const READ_INDEX: u8 = 18;
pub(crate) const NODE_STATUS: u8 = 19;
pub(crate) const CHANGE_MEMBERS: u8 = 20;
pub(crate) const HAS_ENTRY: u8 = 22;
/// Wraps a `WRITE` or a forwarded request. The message holds that request's body, its kind and a
/// `ForwardId`, in this order.
pub(crate) const TRACKED: u8 = 24;
/// Makes the leader reject the sender's tracked requests up to the `ForwardId` in the body. The
/// reply is a number of applied entries that contain all receipts of those requests, or is empty if
/// the term has ended.
pub(crate) const REVOKE: u8 = 25;
/// The kind of a forwarded request is this number plus its topic, so that the body needs no header.
pub(crate) const FORWARD: u8 = 128;

/// Returns whether a request of this kind comes from a client of the sender.
pub(crate) const fn is_forwarded(kind: u8) -> bool {
    matches!(kind, WRITE | RESTORE | TRACKED | FORWARD..)
}
