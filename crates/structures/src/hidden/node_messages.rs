//! The entries through which nodes on PostgreSQL send each other requests and replies.
//!
//! Like a [published message](super::messages), such an entry has a reserved key and a short TTL, and
//! exists only to appear in the change feed. Its key has no second colon, so no version takes it for a
//! message, and no subscriber or watcher receives it.

use bytes::Bytes;
use kvstore_types::{Item, Key, Mutation};

use super::{message_keys::RESERVED_SUFFIX, messages};

/// The key of a request is `pubsub:node-ask-SENDER-REQUEST`, and that of a reply has `reply` instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeMessageKind {
    Request,
    Reply,
}

impl NodeMessageKind {
    #[must_use]
    pub const fn key_prefix(self) -> &'static str {
        match self {
            Self::Request => "pubsub:node-ask-",
            Self::Reply => "pubsub:node-reply-",
        }
    }
}

/// Identifies a request, or one node's reply to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeMessageId {
    pub sender: u64,
    pub request: u64,
}

impl NodeMessageId {
    #[must_use]
    pub fn parse(kind: NodeMessageKind, key: &Key) -> Option<Self> {
        let numbers =
            key.as_str().strip_prefix(kind.key_prefix())?.strip_suffix(RESERVED_SUFFIX)?;
        let (sender, request) = numbers.split_once('-')?;
        Some(Self { sender: sender.parse().ok()?, request: request.parse().ok()? })
    }

    /// Returns the write that sends a message.
    #[must_use]
    #[expect(clippy::expect_used, reason = "the key is short and contains no NUL")]
    pub fn to_item(self, kind: NodeMessageKind, body: Bytes) -> Item {
        let Self { sender, request } = self;
        let key = Key::new(&format!("{}{sender}-{request}{RESERVED_SUFFIX}", kind.key_prefix()));
        let mutation = Mutation::Put { value: body.into(), ttl: messages::ttl() };
        Item { key: key.expect("the key is valid"), mutation, condition: None }
    }
}
