//! The messages through which several nodes act as one Redis. A message is a kind byte
//! followed by a payload, and a node declines a kind that it does not know.

use bytes::Bytes;

/// An announcement of subscriber counts. The response is empty unless the recipient needs all of
/// the counts.
pub(crate) const SUBSCRIBERS: u8 = 1;
/// The source of a script to cache.
pub(crate) const LOAD_SCRIPT: u8 = 2;
/// The digest of a script. The response is its source.
pub(crate) const FIND_SCRIPT: u8 = 3;
pub(crate) const FLUSH_SCRIPTS: u8 = 4;
/// A `ClientFilter` in JSON. The response has the lines of `CLIENT LIST`.
pub(crate) const LIST_CLIENTS: u8 = 5;
/// The new value of `notify-keyspace-events`.
pub(crate) const EVENT_FLAGS: u8 = 6;
/// A `ClientFilter` and an `Interruption` in JSON. The response is the number of affected clients.
pub(crate) const INTERRUPT_CLIENTS: u8 = 7;
/// Like `INTERRUPT_CLIENTS`, for a filter with an age.
pub(crate) const INTERRUPT_CLIENTS_BY_AGE: u8 = 8;
/// A [query](super::subscriber_queries) of a node on PostgreSQL, where no counts are announced.
pub(crate) const COUNT_SUBSCRIBERS: u8 = 9;

pub(crate) fn encode(kind: u8, payload: &[u8]) -> Bytes {
    [&[kind], payload].concat().into()
}
