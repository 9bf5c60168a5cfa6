//! The one way in which a stored entry enters a view, whether its key was declared, guessed, listed or
//! named by a pattern. These rules make the transactions of a view see one state of the store:
//!
//! - **Revisions.** A key has one revision in a view. That includes the discarded runs on wrong
//!   guesses, from which the view has kept the pages of collections. Another revision is a conflict.
//! - **Time.** The view's time is no earlier than any write that it sees, as far as deadlines could
//!   show it. The time moves up until the first closure runs, and then stays fixed. A newer entry
//!   is then a conflict if the view has a deadline, and the next attempt starts at its time.
//!
//! The parts of a collection need neither rule, because the entry of its head stands for them.

use kvstore_storage::{ReservedRead, limits::CLOCK_TOLERANCE_MICROS};
use kvstore_types::{Entry, Key, Timestamp};

use super::{
    TransactionView,
    slots::{KeySlot, revision_of},
};
use crate::{
    formats::head::has_field_ttls,
    hidden::{messages, part_keys::is_part},
};

impl TransactionView {
    /// Records the stored entry for a key.
    #[inline]
    pub fn insert(&mut self, key: &Key, entry: Option<Entry>) {
        if self.has_begun {
            self.check_revision(key, entry.as_ref());
            self.check_write_time(entry.as_ref());
        } else if let Some(entry) = &entry {
            self.advance_time(entry.header.updated_at);
        }
        self.slots.insert(key, entry);
    }

    pub fn insert_all(&mut self, keys: &[Key], read: ReservedRead<Vec<Option<Entry>>>) {
        for (key, entry) in keys.iter().zip(read.value) {
            self.insert(key, entry);
        }
        self.limits.keep(read.reservation);
    }

    /// Moves the time of a view whose closures have not begun up to that of a write.
    #[inline]
    pub fn advance_time(&mut self, written_at: Timestamp) {
        if self.is_later_than_view(written_at) {
            self.now = written_at;
        }
    }

    /// Records a conflict if the view has already seen another state of the key.
    pub(super) fn check_revision(&mut self, key: &Key, entry: Option<&Entry>) {
        let earlier = match self.slots.find(key) {
            Some(slot) if slot.was_read() => Some(slot.entry()),
            _ => self.reader.known_entry(key),
        };

        if earlier.is_some_and(|earlier| revision_of(earlier) != revision_of(entry)) {
            self.validation.record_change(key.clone());
        }
    }

    /// A write that is newer than the view may have followed the expiry of a field that the view
    /// still sees, in any hash. Its own TTL would also look longer than the one that was set.
    fn check_write_time(&mut self, entry: Option<&Entry>) {
        let Some(entry) = entry else { return };
        let mut shows_deadline = false;

        if self.is_later_than_view(entry.header.updated_at) && self.is_visible(&entry.key) {
            let is_first = self.validation.later_write().is_none();
            self.validation.record_later_write(&entry.key, entry.header.updated_at);

            let mut earlier_entries = self.slots.iter().filter_map(KeySlot::entry);
            shows_deadline = entry.header.expires_at.is_some()
                || (is_first && earlier_entries.any(is_hash_with_ttls));
        }

        if self.validation.later_write().is_some() && (shows_deadline || is_hash_with_ttls(entry)) {
            self.validation.reject_later_write();
        }
    }

    /// Returns whether a command could see the stored entry of a key.
    fn is_visible(&self, key: &Key) -> bool {
        let is_hidden = is_part(key.as_str()) || messages::is_reserved(key.as_str());
        !is_hidden && !self.slots.find(key).is_some_and(KeySlot::is_written)
    }

    #[inline]
    fn is_later_than_view(&self, written_at: Timestamp) -> bool {
        written_at > self.now && !self.is_from_before_clock_correction(written_at)
    }

    /// Returns whether a timestamp is so far ahead that the store clock must have been moved back
    /// since. That follows only if the store orders the timestamps of all keys.
    fn is_from_before_clock_correction(&self, written_at: Timestamp) -> bool {
        let store = self.reader.store();
        if !store.capabilities().store_wide_order {
            return false;
        }

        let Some(now) = store.time() else { return false };
        written_at.as_micros().saturating_sub(now.as_micros()) > CLOCK_TOLERANCE_MICROS
    }
}

fn is_hash_with_ttls(entry: &Entry) -> bool {
    entry.value.as_ref().is_some_and(|value| has_field_ttls(entry.media_type.as_ref(), value))
}
