//! Defines how published messages are stored and how they are separated from ordinary keys.
//!
//! A message is an entry with a one-second TTL, so the change feed carries it to every node in
//! commit order. Its key is `pubsub:<channel>:<number>` followed by U+FDD0, a Unicode noncharacter.
//! Keys with that prefix and that last character are reserved. Clients cannot read or write them,
//! and listings skip them. A single node therefore keeps a message only in its log.
//!
//! An HTTP write to an ordinary key of the form `pubsub:<channel>:<anything>` also publishes its
//! value. A transaction that only wants to store such a key adds the *silence marker* to its batch.
//! Subscribers then skip the batch's ordinary keys. If the batch publishes other keys, or if its entries
//! have different revisions, each such key has its own *silence note* instead.

use std::sync::LazyLock;

use kvstore_types::{ChangeEvent, Entry, Item, Key, Mutation, Revision, Ttl, Value};

pub use super::message_keys::{PREFIX, is_reserved};
use super::{
    channel::Channel,
    message_keys::{LISTING_MARKER_TEXT, RESERVED_SUFFIX, SILENCE_MARKER, split_mark},
};

/// The key at which transactions that list keys conflict (`view/listings.rs`).
pub(crate) static LISTING_MARKER: LazyLock<Key> =
    LazyLock::new(|| Key::new(LISTING_MARKER_TEXT).expect("the constant is a valid key"));

/// Puts the messages of each batch into the order in which they were published. This is for stores
/// that report the changes of a batch in key order.
pub fn sort_within_batches(events: &mut [ChangeEvent]) {
    for batch in events.chunk_by_mut(is_same_batch) {
        // The sort is stable, so the other changes come first and keep their order.
        batch.sort_by_key(message_number);
    }
}

/// Returns the key of the silence marker if a write to `key` would otherwise publish a message.
pub(crate) fn silence_marker_for(key: &Key) -> Option<Key> {
    Channel::from_key(key).and_then(|_| Key::new(SILENCE_MARKER).ok())
}

/// Like [`silence_marker_for`], but returns the write of the marker.
pub fn silence_item_for(key: &Key) -> Option<Item> {
    silence_marker_for(key).map(marker_item)
}

/// Returns the key of the silence note for `key`, if a write to `key` would otherwise publish a message.
/// The note must have the same revision as that write.
pub fn silence_note_for(key: &Key) -> Option<Key> {
    Channel::from_key(key)?;
    let hash = blake3::hash(key.as_bytes()).to_hex();
    Key::new(&format!("{PREFIX}silent-{hash:.32}{RESERVED_SUFFIX}")).ok()
}

/// Returns the writes that keep a batch from publishing the `silent` keys, although it may publish the
/// keys that are `published`.
pub fn silencing_items<'a>(
    mut silent: impl Iterator<Item = &'a Key>,
    mut published: impl Iterator<Item = &'a Key>,
) -> Vec<Item> {
    if published.any(|key| Channel::from_key(key).is_some()) {
        return silent.filter_map(silence_note_for).map(marker_item).collect();
    }
    Vec::from_iter(silent.find_map(silence_item_for))
}

/// Returns the key whose write tells the watches of other nodes that `key` has existed within a
/// commit, so that `WATCH` notices it. It has no colon after the prefix, so it is no message.
pub fn transient_marker_for(key: &Key) -> Key {
    let hash = blake3::hash(key.as_bytes()).to_hex();
    Key::new(&format!("{PREFIX}{hash:.32}{RESERVED_SUFFIX}")).expect("the marker is a valid key")
}

/// Like [`transient_marker_for`], but returns the write of the marker.
pub(crate) fn transient_item_for(key: &Key) -> Item {
    marker_item(transient_marker_for(key))
}

fn marker_item(key: Key) -> Item {
    Item { key, mutation: Mutation::Put { value: Value::default(), ttl: ttl() }, condition: None }
}

/// Returns the TTL of reserved entries.
pub(crate) fn ttl() -> Option<Ttl> {
    Ttl::from_seconds(1).ok()
}

/// Returns a change as a watcher of `prefix` sees it. A watcher receives messages only if its
/// prefix is under `pubsub:` and covers the whole channel. It sees their keys without the reserved
/// suffix and the mark of their audience.
pub fn for_watcher(mut event: ChangeEvent, prefix: &str) -> Option<ChangeEvent> {
    let (ChangeEvent::Put(Entry { key, .. })
    | ChangeEvent::Deleted { key, .. }
    | ChangeEvent::Expired { key, .. }) = &mut event;
    if !is_reserved(key.as_str()) {
        return Some(event);
    }

    let channel = Channel::from_key(key)?;
    // The permission key is `pubsub:<channel>:`, with which every message of the channel starts.
    let covers_channel =
        prefix.starts_with(PREFIX) && channel.permission_key().as_str().starts_with(prefix);
    if !covers_channel {
        return None;
    }

    let (start, _, number) = split_mark(key.as_str());
    *key = Key::new(&[start, number.strip_suffix(RESERVED_SUFFIX)?].concat()).ok()?;
    Some(event)
}

fn is_same_batch(left: &ChangeEvent, right: &ChangeEvent) -> bool {
    batch_revision(left).is_some() && batch_revision(left) == batch_revision(right)
}

fn batch_revision(event: &ChangeEvent) -> Option<Revision> {
    match event {
        ChangeEvent::Put(entry) => Some(entry.header.revision),
        ChangeEvent::Deleted { revision, .. } => Some(*revision),
        ChangeEvent::Expired { .. } => None,
    }
}

/// Returns a message's number within its batch, or `None` for any other change.
fn message_number(event: &ChangeEvent) -> Option<usize> {
    let name = event.key().as_str().strip_prefix(PREFIX)?.strip_suffix(RESERVED_SUFFIX)?;
    let (_, number) = name.rsplit_once(':')?;
    number.parse().ok()
}
