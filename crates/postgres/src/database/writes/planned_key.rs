//! Defines `PlannedKey`, the state of one key while `plan/mod.rs` evaluates the batches of a commit
//! group, and the row that the commit writes for that key.
//!
//! A missing key is written as a tombstone, so that the commit can detect a concurrent write of
//! that key.

use kvstore_types::{Header, Key, Revision, Timestamp, Value};

use crate::database::{
    expiry::visibility::{RowVisibility, visibility_of},
    limits::TOMBSTONE_SECONDS,
    rows::StoredRow,
    store_clock::ClockReading,
};

/// The revision of a key that has no row.
pub(super) const NO_REVISION: Revision = Revision(0);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FinalRow<'a> {
    pub(super) key: &'a Key,
    /// `None` for a tombstone, or for a row that a batch only checked. A checked row is written
    /// with its existing header, and its stored value is left unchanged.
    pub(super) value: Option<&'a Value>,
    pub(super) header: Header,
    /// The revision of the row being replaced, or 0 if there is none.
    pub(super) prior: Revision,
}

/// The state of a key after the batches evaluated so far.
pub(super) struct PlannedKey {
    /// The row in the snapshot.
    stored: Option<StoredRow>,
    /// The header of the key's entry, or `None` if the key is missing.
    current: Option<Header>,
    /// The value that the group has written, if any.
    value: Option<Value>,
    /// The revision of the current state.
    revision: Revision,
    /// The timestamp of the current state. The next write must get a later timestamp.
    stamp: Timestamp,
    /// Whether a batch of the group has put or deleted the key.
    is_changed: bool,
    /// Whether the commit writes the row, because it has changed or an outcome depends on it.
    must_write: bool,
}

/// The revision and the timestamp of one batch.
#[derive(Clone, Copy)]
pub(super) struct BatchVersion {
    pub(super) revision: Revision,
    pub(super) stamp: Timestamp,
}

/// A change that a later batch of the same group has overwritten.
pub(super) struct OverwrittenChange {
    header: Header,
    value: Option<Value>,
}

impl OverwrittenChange {
    pub(super) const fn row<'a>(&'a self, key: &'a Key) -> FinalRow<'a> {
        FinalRow { key, value: self.value.as_ref(), header: self.header, prior: NO_REVISION }
    }
}

impl PlannedKey {
    pub(super) fn new(stored: Option<StoredRow>) -> Self {
        let header = stored.map(|stored| stored.header);
        Self {
            stored,
            current: stored.and_then(|stored| stored.entry()),
            value: None,
            revision: header.map_or(NO_REVISION, |header| header.revision),
            stamp: header.map_or(Timestamp::ZERO, |header| header.updated_at),
            is_changed: false,
            must_write: false,
        }
    }

    pub(super) const fn current(&self) -> Option<Header> {
        self.current
    }

    pub(super) const fn written_value(&self) -> Option<&Value> {
        self.value.as_ref()
    }

    pub(super) const fn stamp(&self) -> Timestamp {
        self.stamp
    }

    pub(super) const fn is_changed(&self) -> bool {
        self.is_changed
    }

    pub(super) const fn must_write(&self) -> bool {
        self.must_write
    }

    /// Returns whether the group has put and then deleted a key that has no stored row.
    pub(super) const fn is_deleted_without_row(&self) -> bool {
        self.is_changed && self.stored.is_none() && self.current.is_none()
    }

    /// Returns whether the group has not changed the key, and its stored entry expired so recently
    /// that another writer may still treat it as live.
    pub(super) fn is_just_expired(&self, now: ClockReading) -> bool {
        let Some(stored) = &self.stored else { return false };
        !self.is_changed && matches!(visibility_of(stored, now), RowVisibility::JustExpired)
    }

    /// Returns when the stored entry expires, if it is still live and has an expiry time.
    pub(super) fn upcoming_expiry(&self, now: ClockReading) -> Option<Timestamp> {
        let expires_at = self.stored?.entry()?.expires_at?;
        (now.at < expires_at).then_some(expires_at)
    }

    /// Puts `entry`, or deletes the key if it is `None`. Returns the change of an earlier batch that
    /// this overwrites.
    pub(super) fn apply(
        &mut self,
        entry: Option<(Header, Value)>,
        version: BatchVersion,
        now: ClockReading,
    ) -> Option<OverwrittenChange> {
        let overwritten = if self.is_changed {
            Some(OverwrittenChange { header: self.header(now), value: self.value.take() })
        } else {
            None
        };

        (self.current, self.value) = entry.unzip();
        self.revision = version.revision;
        self.stamp = version.stamp;
        self.is_changed = true;
        overwritten
    }

    /// Makes the commit write the key in its current state. A key without a row gets `revision`,
    /// but no timestamp, because it has not been written (`StoredRow::last_write`).
    pub(super) fn mark_for_write(&mut self, revision: Revision, now: ClockReading) {
        self.must_write = true;

        let has_expired = self.current.is_some_and(|header| !header.is_live(now.at));
        if has_expired {
            // The entry becomes a tombstone with the same revision, as it does in the expiry sweep.
            self.current = None;
        }

        if self.revision == NO_REVISION {
            self.revision = revision;
        }
    }

    pub(super) fn final_row<'a>(&'a self, key: &'a Key, now: ClockReading) -> FinalRow<'a> {
        FinalRow {
            key,
            value: if self.current.is_some() { self.value.as_ref() } else { None },
            header: self.header(now),
            prior: self.stored.map_or(NO_REVISION, |stored| stored.header.revision),
        }
    }

    /// Returns the header of the key's entry, or that of its tombstone.
    fn header(&self, now: ClockReading) -> Header {
        self.current.unwrap_or_else(|| Header {
            version: 0,
            revision: self.revision,
            created_at: Timestamp::ZERO,
            updated_at: self.stamp,
            expires_at: Some(now.at.max(self.stamp).plus_seconds(TOMBSTONE_SECONDS)),
            value_len: 0,
        })
    }
}
