//! Defines how published messages are stored and how they are separated from ordinary keys.
//!
//! A message is an entry with a one-second TTL, so the change feed carries it to every node in
//! commit order. Its key is `pubsub:<channel>:<number>` followed by U+FDD0, a Unicode noncharacter.
//! Keys with that prefix and that last character are reserved. Clients cannot read or write them,
//! and listings skip them. The key still matches the pattern `pubsub:<channel>:<anything>` because
//! nodes of earlier versions recognize messages by that pattern.
//!
//! An HTTP write to an ordinary key that matches the pattern also publishes its value, and so does
//! `PUBLISH` on a node of an earlier version. A transaction that only wants to store such a key
//! adds the *silence marker* to its batch. Subscribers then skip the batch's ordinary keys.

use std::collections::HashSet;

use kvstore_types::{ChangeEvent, Entry, Key, Ttl, limits::KEY_CHARS_MAX};

pub(crate) const PREFIX: &str = "pubsub:";
const RESERVED_SUFFIX: char = '\u{fdd0}';
/// This key has no colon after the prefix, so no version treats it as a message.
const SILENCE_MARKER: &str = "pubsub:\u{fdd0}";

/// A channel that messages are published to.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Channel(Key);

impl Channel {
    /// The maximum length of a channel name. The key must also fit the prefix, a colon, four digits
    /// and the reserved suffix.
    pub const NAME_CHARS_MAX: usize = KEY_CHARS_MAX - PREFIX.len() - 6;

    /// Returns `None` if the name is too long or contains NUL.
    #[must_use]
    pub fn new(name: &str) -> Option<Self> {
        Key::new(&format!("{PREFIX}{name}:"))
            .ok()
            .filter(|_| name.chars().count() <= Self::NAME_CHARS_MAX)
            .map(Self)
    }

    /// Returns the messages among a page of changes, each with its channel.
    pub fn messages(events: &[ChangeEvent]) -> impl Iterator<Item = (Self, &Entry)> {
        let puts = || {
            events.iter().filter_map(|event| {
                if let ChangeEvent::Put(entry) = event { Some(entry) } else { None }
            })
        };
        let silent: HashSet<_> = puts()
            .filter(|entry| entry.key.as_str() == SILENCE_MARKER)
            .map(|entry| entry.header.revision)
            .collect();
        puts()
            .filter(move |entry| {
                is_reserved(entry.key.as_str()) || !silent.contains(&entry.header.revision)
            })
            .filter_map(|entry| Some((Self::from_key(&entry.key)?, entry)))
    }

    /// Returns the channel's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.0
            .as_str()
            .strip_prefix(PREFIX)
            .and_then(|rest| rest.strip_suffix(':'))
            .unwrap_or_default()
    }

    /// Returns the key `pubsub:<channel>:`. A token needs permission for this key to use the
    /// channel.
    #[must_use]
    pub const fn permission_key(&self) -> &Key {
        &self.0
    }

    /// Returns the channel to which a write to `key` would publish, if any.
    pub(crate) fn from_key(key: &Key) -> Option<Self> {
        let (name, _) = key.as_str().strip_prefix(PREFIX)?.rsplit_once(':')?;
        Key::new(&format!("{PREFIX}{name}:")).ok().map(Self)
    }

    /// Returns the key of a message. `number` distinguishes the messages of one batch.
    pub(crate) fn message_key(&self, number: usize) -> Option<Key> {
        Key::new(&format!("{}{number}{RESERVED_SUFFIX}", self.0.as_str())).ok()
    }
}

/// Returns whether `key` belongs to a message or to the silence marker.
pub(crate) fn is_reserved(key: &str) -> bool {
    key.starts_with(PREFIX) && key.ends_with(RESERVED_SUFFIX)
}

/// Puts the messages of each batch into the order in which they were published. This is for stores
/// that report the changes of a batch in key order.
pub(crate) fn sort_within_batches(events: &mut [ChangeEvent]) {
    let revision = |event: &ChangeEvent| match event {
        ChangeEvent::Put(entry) => Some(entry.header.revision),
        ChangeEvent::Deleted { revision, .. } => Some(*revision),
        ChangeEvent::Expired { .. } => None,
    };
    let number = |event: &ChangeEvent| -> Option<usize> {
        let name = event.key().as_str().strip_prefix(PREFIX)?.strip_suffix(RESERVED_SUFFIX)?;
        name.rsplit_once(':')?.1.parse().ok()
    };
    let is_same_batch = |left: &ChangeEvent, right: &ChangeEvent| {
        revision(left).is_some() && revision(left) == revision(right)
    };
    for batch in events.chunk_by_mut(is_same_batch) {
        batch.sort_by_key(number);
    }
}

/// Returns the key of the silence marker if a write to `key` would otherwise publish a message.
pub(crate) fn silence_marker_for(key: &Key) -> Option<Key> {
    Channel::from_key(key).and_then(|_| Key::new(SILENCE_MARKER).ok())
}

/// Returns the TTL of reserved entries.
pub(crate) fn ttl() -> Option<Ttl> {
    Ttl::from_seconds(1).ok()
}

/// Returns a change as a watcher of `prefix` sees it. A watcher receives messages only if its
/// prefix is under `pubsub:` and covers the whole channel. It sees their keys without the reserved
/// suffix.
pub(crate) fn for_watcher(mut event: ChangeEvent, prefix: &str) -> Option<ChangeEvent> {
    let (ChangeEvent::Put(Entry { key, .. })
    | ChangeEvent::Deleted { key, .. }
    | ChangeEvent::Expired { key, .. }) = &mut event;
    if is_reserved(key.as_str()) {
        Channel::from_key(key).filter(|channel| {
            prefix.starts_with(PREFIX) && channel.0.as_str().starts_with(prefix)
        })?;
        *key = Key::new(key.as_str().strip_suffix(RESERVED_SUFFIX)?).ok()?;
    }
    Some(event)
}
