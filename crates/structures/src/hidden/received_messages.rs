//! Finds the published messages among a page of the change feed.
//!
//! A message is an entry whose key names its channel. Its batch can also contain *notes*: the whole
//! name of a channel whose name is shortened in the key, and the
//! [silence marker or notes](super::messages).

use std::collections::HashMap;

use bytes::Bytes;
use kvstore_types::{ChangeEvent, Entry, Key, Revision};

use super::{
    channel::Channel,
    message_keys::{PREFIX, SILENCE_MARKER, is_reserved},
    messages::silence_note_for,
};

impl Channel {
    /// Returns the messages among a page of changes, each with its channel.
    pub fn messages(events: &[ChangeEvent]) -> impl Iterator<Item = (Self, &Entry)> {
        let notes = BatchNotes::of(events);

        stored_entries(events).filter_map(move |entry| {
            let revision = entry.header.revision;
            let is_ordinary_key = !is_reserved(entry.key.as_str());
            if is_ordinary_key && notes.is_silenced(revision, &entry.key) {
                return None;
            }

            let channel = Self::from_key(&entry.key)?;
            let long_name = notes.long_name(revision, &channel);
            Some((channel.with_long_name(long_name), entry))
        })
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

    /// Returns whether a batch has the silence marker, or the silence note of one of its keys.
    fn is_silenced(&self, batch: Revision, key: &Key) -> bool {
        let has = |note: &str| self.by_revision_and_key.contains_key(&(batch, note));
        has(SILENCE_MARKER) || silence_note_for(key).is_some_and(|note| has(note.as_str()))
    }

    /// Returns the whole name of a channel, if its name is shortened and the batch carries it.
    fn long_name(&self, batch: Revision, channel: &Channel) -> Option<Bytes> {
        let key = channel.name_key()?;
        let note = self.by_revision_and_key.get(&(batch, key.as_str()))?;
        note.value.as_deref().map(Bytes::copy_from_slice)
    }
}

fn stored_entries(events: &[ChangeEvent]) -> impl Iterator<Item = &Entry> {
    events.iter().filter_map(|event| match event {
        ChangeEvent::Put(entry) => Some(entry),
        _ => None,
    })
}

/// Returns whether `key` belongs to a note. Unlike the key of a message, such a key has no
/// colon after the prefix.
fn is_note(key: &str) -> bool {
    is_reserved(key) && key.strip_prefix(PREFIX).is_some_and(|name| !name.contains(':'))
}
