//! The wire format of requests to the service tier of another node.
//!
//! ```text
//! request   the body; the message kind is `FORWARD` plus the topic
//! reply     `DECLINED`, `UNANSWERED` or `HANDLED`
//!           after `DECLINED`: 1 if the recipient is not the leader, and otherwise 0
//!           after `HANDLED`: the number of entries that the leader has applied (8 bytes), response
//! ```

use bytes::Bytes;
use kvstore_storage::ForwardTopic;
use kvstore_types::{DecodeError, encoding::Reader as _};

use crate::transport::messages::FORWARD;

pub(super) const BROADCAST: u8 = kind(ForwardTopic::RedisNode);

/// Returns the message kind of the requests with this topic.
pub(super) const fn kind(topic: ForwardTopic) -> u8 {
    FORWARD + topic as u8
}

const DECLINED: u8 = 0;
const HANDLED: u8 = 1;
const UNANSWERED: u8 = 2;

// The byte after `DECLINED`.
const IS_LEADER: u8 = 0;
const NOT_LEADER: u8 = 1;

pub(super) enum ServiceReply {
    Handled {
        /// The number of entries that the recipient had applied afterward.
        applied: u64,
        response: Bytes,
    },
    /// The request was not executed, because the recipient is not the leader.
    NotLeader,
    /// The request was not executed for another reason.
    Declined,
    /// The service tier dropped the request or did not respond in time, so the outcome is unknown.
    Unanswered,
}

impl ServiceReply {
    pub(super) fn encode(&self) -> Bytes {
        match self {
            Self::Handled { applied, response } => {
                [&[HANDLED][..], &applied.to_le_bytes(), response].concat().into()
            }
            Self::NotLeader => Bytes::from_static(&[DECLINED, NOT_LEADER]),
            Self::Declined => Bytes::from_static(&[DECLINED, IS_LEADER]),
            Self::Unanswered => Bytes::from_static(&[UNANSWERED]),
        }
    }

    pub(super) fn decode(reply: &Bytes) -> Result<Self, DecodeError> {
        let mut unread = &reply[..];
        Ok(match unread.take_u8()? {
            HANDLED => {
                let applied = u64::from_le_bytes(unread.take_array()?);
                Self::Handled { applied, response: reply.slice_ref(unread) }
            }
            DECLINED if unread.starts_with(&[NOT_LEADER]) => Self::NotLeader,
            DECLINED => Self::Declined,
            _ => Self::Unanswered,
        })
    }
}
