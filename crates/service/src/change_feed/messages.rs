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
//!
//! A channel name that does not fit into a key is shortened to its beginning and a hash. The batch
//! then also has the entry `pubsub:<hash>`, followed by U+FDD0, whose value is the whole name.

use std::collections::HashMap;

use bytes::Bytes;
use kvstore_types::{
    ChangeEvent, Entry, Item, Key, Mutation, Revision, Ttl, Value, escape,
    limits::{KEY_CHARS_MAX, REDIS_NAME_BYTES_MAX},
};

pub(crate) const PREFIX: &str = "pubsub:";
const RESERVED_SUFFIX: char = '\u{fdd0}';
/// This key has no colon after the prefix, so no version treats it as a message.
const SILENCE_MARKER: &str = "pubsub:\u{fdd0}";
/// The key of a message must also fit the prefix, a colon, four digits and the reserved suffix.
const NAME_CHARS_MAX: usize = KEY_CHARS_MAX - PREFIX.len() - 6;
/// Separates the beginning of a shortened name from its hash.
const HASH_MARKER: char = '~';
const HASH_DIGITS: usize = 32;

/// A channel that messages are published to.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Channel {
    key: Key,
    /// The whole name, if the key has a shortened one.
    long_name: Option<Bytes>,
}

impl Channel {
    /// The maximum size of a name. It allows for a key name of any size and a prefix.
    pub const NAME_BYTES_MAX: usize = REDIS_NAME_BYTES_MAX + 1_024;

    /// Returns `None` if the name is too long.
    #[must_use]
    pub fn new(name: &[u8]) -> Option<Self> {
        if name.len() > Self::NAME_BYTES_MAX {
            return None;
        }

        // A character has at most four bytes, so a name with more bytes than this cannot fit, and
        // the remaining bytes need not be converted.
        let examined_bytes = NAME_CHARS_MAX * 4 + 1;
        let text = escape::to_text(name.get(..examined_bytes).unwrap_or(name));
        if text.chars().count() <= NAME_CHARS_MAX {
            return Self::with_stored_name(&text);
        }

        let hash = blake3::hash(name).to_hex();
        let beginning = text.chars().take(NAME_CHARS_MAX - HASH_MARKER.len_utf8() - HASH_DIGITS);
        let shortened: String =
            beginning.chain([HASH_MARKER]).chain(hash.chars().take(HASH_DIGITS)).collect();
        let long_name = Some(Bytes::copy_from_slice(name));
        Some(Self { long_name, ..Self::with_stored_name(&shortened)? })
    }

    /// Returns the messages among a page of changes, each with its channel.
    pub fn messages(events: &[ChangeEvent]) -> impl Iterator<Item = (Self, &Entry)> {
        let notes = BatchNotes::of(events);

        stored_entries(events).filter_map(move |entry| {
            let revision = entry.header.revision;
            let is_ordinary_key = !is_reserved(entry.key.as_str());
            if is_ordinary_key && notes.is_silenced(revision) {
                return None;
            }

            let channel = Self::from_key(&entry.key)?;
            let long_name = notes.long_name(revision, &channel);
            Some((Self { long_name, ..channel }, entry))
        })
    }

    /// Returns the channel's name.
    #[must_use]
    pub fn name(&self) -> Bytes {
        self.long_name.clone().unwrap_or_else(|| escape::to_bytes(self.stored_name()).into())
    }

    /// Returns the key `pubsub:<channel>:`. A token needs permission for this key to use the
    /// channel.
    #[must_use]
    pub const fn permission_key(&self) -> &Key {
        &self.key
    }

    /// Returns the channel to which a write to `key` would publish, if any.
    pub(crate) fn from_key(key: &Key) -> Option<Self> {
        let (name, _) = key.as_str().strip_prefix(PREFIX)?.rsplit_once(':')?;
        Self::with_stored_name(name)
    }

    /// Returns the key of a message. `number` distinguishes the messages of one batch.
    pub(crate) fn message_key(&self, number: usize) -> Option<Key> {
        Key::new(&format!("{}{number}{RESERVED_SUFFIX}", self.key.as_str())).ok()
    }

    /// Returns the key and the value of the entry that carries a long name.
    pub(crate) fn name_entry(&self) -> Option<(Key, Bytes)> {
        let name = self.long_name.clone()?;
        Some((self.name_key()?, name))
    }

    /// Returns the key of the entry that carries the whole name, if the stored name looks
    /// shortened.
    fn name_key(&self) -> Option<Key> {
        let (_, hash) = self.stored_name().rsplit_once(HASH_MARKER)?;
        if hash.len() != HASH_DIGITS {
            return None;
        }
        Key::new(&format!("{PREFIX}{hash}{RESERVED_SUFFIX}")).ok()
    }

    fn with_stored_name(name: &str) -> Option<Self> {
        Some(Self { key: Key::new(&format!("{PREFIX}{name}:")).ok()?, long_name: None })
    }

    fn stored_name(&self) -> &str {
        // Every channel's key comes from `with_stored_name`, so it has both affixes.
        let rest = self.key.as_str().strip_prefix(PREFIX);
        rest.and_then(|rest| rest.strip_suffix(':')).unwrap_or_default()
    }
}

/// The silence markers and the long names among a page of changes. A note applies to the entries of
/// its batch, which all have the same revision.
struct BatchNotes<'a> {
    by_revision_and_key: HashMap<(Revision, &'a str), &'a Entry>,
}

impl<'a> BatchNotes<'a> {
    fn of(events: &'a [ChangeEvent]) -> Self {
        let by_revision_and_key = stored_entries(events)
            .filter(|entry| is_note(entry.key.as_str()))
            .map(|entry| ((entry.header.revision, entry.key.as_str()), entry))
            .collect();
        Self { by_revision_and_key }
    }

    /// Returns whether a batch has the silence marker.
    fn is_silenced(&self, batch: Revision) -> bool {
        self.by_revision_and_key.contains_key(&(batch, SILENCE_MARKER))
    }

    /// Returns the whole name of a channel, if its name is shortened and the batch carries it.
    fn long_name(&self, batch: Revision, channel: &Channel) -> Option<Bytes> {
        let key = channel.name_key()?;
        let note = self.by_revision_and_key.get(&(batch, key.as_str()))?;
        note.value.as_deref().map(Bytes::copy_from_slice)
    }
}

/// Returns whether `key` belongs to a message, a long name or the silence marker.
pub(crate) fn is_reserved(key: &str) -> bool {
    key.starts_with(PREFIX) && key.ends_with(RESERVED_SUFFIX)
}

/// Puts the messages of each batch into the order in which they were published. This is for stores
/// that report the changes of a batch in key order.
pub(crate) fn sort_within_batches(events: &mut [ChangeEvent]) {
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
pub(crate) fn silence_item_for(key: &Key) -> Option<Item> {
    let mutation = Mutation::Put { value: Value::default(), ttl: ttl() };
    silence_marker_for(key).map(|key| Item { key, mutation, condition: None })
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
    if !is_reserved(key.as_str()) {
        return Some(event);
    }

    let channel = Channel::from_key(key)?;
    let covers_channel = prefix.starts_with(PREFIX) && channel.key.as_str().starts_with(prefix);
    if !covers_channel {
        return None;
    }

    *key = Key::new(key.as_str().strip_suffix(RESERVED_SUFFIX)?).ok()?;
    Some(event)
}

fn stored_entries(events: &[ChangeEvent]) -> impl Iterator<Item = &Entry> {
    events.iter().filter_map(|event| match event {
        ChangeEvent::Put(entry) => Some(entry),
        _ => None,
    })
}

/// Returns whether `key` belongs to a long name or the silence marker. Unlike the key of a message,
/// these keys have no colon after the prefix.
fn is_note(key: &str) -> bool {
    is_reserved(key) && key.strip_prefix(PREFIX).is_some_and(|name| !name.contains(':'))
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
