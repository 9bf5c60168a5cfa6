//! The queries with which `PUBSUB` on PostgreSQL counts the subscribers of the other nodes.
//!
//! ```text
//! query    the kind of subscription, then each name (none asks for all names)
//! reply    each name that has subscribers, and their number
//! ```

use std::collections::HashMap;

use bytes::Bytes;
use kvstore_types::{
    DecodeError,
    encoding::{Reader as _, Writer as _},
};

use super::{
    channels::{Channels, SubscriptionKind},
    peer_message::COUNT_SUBSCRIBERS,
};

pub(crate) fn encode_query(kind: SubscriptionKind, names: &[Bytes]) -> Bytes {
    let mut out = vec![COUNT_SUBSCRIBERS, kind as u8];
    for name in names {
        out.put_bytes(name);
    }
    out.into()
}

pub(crate) fn answer_query(channels: &Channels, mut query: &[u8]) -> Result<Bytes, DecodeError> {
    use SubscriptionKind::{Channel, Pattern, ShardChannel};
    let number = query.take_u8()?;
    let kind = [Channel, ShardChannel, Pattern].into_iter().find(|kind| *kind as u8 == number);
    let kind = kind.ok_or(DecodeError::OutOfRange)?;

    let mut names = if query.is_empty() { channels.names(kind) } else { [].into() };
    while !query.is_empty() {
        names.insert(Bytes::copy_from_slice(query.take_bytes()?));
    }

    let mut out = Vec::new();
    for name in names {
        let count = channels.subscribers(kind, &name);
        if count > 0 {
            out.put_bytes(&name);
            out.put_varint(count as u64);
        }
    }
    Ok(out.into())
}

/// Adds up the replies of all nodes.
pub(crate) fn sum_replies(replies: &[Bytes]) -> Result<HashMap<Bytes, usize>, DecodeError> {
    let mut counts = HashMap::new();
    for reply in replies {
        let mut rest = &reply[..];
        while !rest.is_empty() {
            let name = reply.slice_ref(rest.take_bytes()?);
            *counts.entry(name).or_default() += rest.take_varint()? as usize;
        }
    }
    Ok(counts)
}
