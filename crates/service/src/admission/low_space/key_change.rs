//! Compares one item of a batch with the stored entry. When the disk is nearly full, the low-space
//! policy uses the result to accept the writes that help to drain a job queue.

use kvstore_storage::{Store, StoreError};
use kvstore_structures::messages;
use kvstore_types::{
    CollectionKind, Condition, Consistency, Edit, Entry, Item, Key, Mutation, Projection,
    Timestamp, Value,
};

use super::key_contents::KeyContents;
use crate::limits::{LEASE_BYTES_MAX, LEASE_SECONDS_MAX};

pub(super) enum Comparison {
    Changed(KeyChange),
    /// The expiry changes, which writes the same value of this length again.
    Rewritten(u64),
    Unchanged,
    /// The item is certain to fail its condition.
    Outdated,
}

pub(super) struct KeyChange {
    pub(super) key: Key,
    pub(super) before: KeyContents,
    pub(super) after: KeyContents,
    /// Whether the key has an expiry after the write.
    pub(super) expires: bool,
    /// Whether this is a conditional write of a small value that expires soon.
    pub(super) is_lease: bool,
    /// Whether the key is one of the hidden entries that carry published messages.
    pub(super) is_message: bool,
}

impl KeyChange {
    pub(super) async fn read(
        store: &dyn Store,
        item: &Item,
        consistency: Consistency,
        now: Timestamp,
    ) -> Result<Comparison, StoreError> {
        let mut stored = store.read(&item.key, Projection::Header, consistency).await?;
        let expires_at = expiry_after(item, stored.as_ref(), now);
        if stored.as_ref().is_some_and(|entry| needs_stored_value(item, entry)) {
            // The read of the header has already brought the local data as far up to date as
            // `consistency` requires.
            stored = store.read(&item.key, Projection::Full, Consistency::Stale).await?;
        }

        if is_outdated(store, item, stored.as_ref()) {
            return Ok(Comparison::Outdated);
        }
        Ok(Self::compare(item, stored.as_ref(), expires_at, now))
    }

    /// Compares an item with the stored entry. `expires_at` is the key's expiry after the write.
    fn compare(
        item: &Item,
        stored: Option<&Entry>,
        expires_at: Option<Timestamp>,
        now: Timestamp,
    ) -> Comparison {
        let before =
            stored.map_or_else(KeyContents::default, |entry| KeyContents::of_stored(item, entry));
        let old_value = stored.and_then(|entry| entry.value.as_deref());
        let old_length = stored.map_or(0, |entry| entry.header.value_len);

        let after = match &item.mutation {
            Mutation::Check => return Comparison::Unchanged,
            Mutation::Delete if stored.is_none() => return Comparison::Unchanged,
            Mutation::Delete => KeyContents::default(),
            Mutation::Put { value, .. } | Mutation::Update { value } => {
                if old_value == Some(&*value.bytes) {
                    return Comparison::Rewritten(old_length);
                }
                KeyContents::new(item, value.media_type.as_ref(), value.len() as u64, &value.bytes)
            }
            Mutation::Patch(patch) => match &patch.edit {
                Edit::Keep => return Comparison::Rewritten(old_length),
                // The result of a patch is not known yet. A merge adds at most its own text, and
                // any other edit is assumed to keep the value's size. Both estimates are slightly
                // high, because `before.bytes` already includes the key and the metadata.
                Edit::Merge(text) => {
                    KeyContents::of_plain_value(item, before.bytes + text.len() as u64)
                }
                _ => KeyContents::of_plain_value(item, before.bytes),
            },
        };

        // A delivery or an acknowledgment changes only the consumer groups of a stream.
        if after.differs_only_in_groups(&before) {
            return Comparison::Unchanged;
        }

        let is_lease = item.condition.is_some()
            && after.kind.is_none()
            && written_value(item).is_some_and(|value| value.len() <= LEASE_BYTES_MAX)
            && expires_at.is_some_and(|at| at <= now.plus_seconds(LEASE_SECONDS_MAX));
        Comparison::Changed(Self {
            key: item.key.clone(),
            before,
            after,
            expires: expires_at.is_some(),
            is_lease,
            is_message: messages::is_reserved(item.key.as_str()),
        })
    }

    pub(super) const fn growth(&self) -> i64 {
        self.after.bytes.cast_signed() - self.before.bytes.cast_signed()
    }

    /// Returns whether a key or an element is removed. Streams do not count, because producers trim
    /// them while they add jobs.
    pub(super) fn takes_job(&self) -> bool {
        self.after.length < self.before.length && self.before.kind != Some(CollectionKind::Stream)
    }
}

/// Returns the value of a put or an update.
pub(super) const fn written_value(item: &Item) -> Option<&Value> {
    match &item.mutation {
        Mutation::Put { value, .. } | Mutation::Update { value } => Some(value),
        _ => None,
    }
}

/// Returns the expiry that a put sets or that an update keeps.
fn expiry_after(item: &Item, stored: Option<&Entry>, now: Timestamp) -> Option<Timestamp> {
    match &item.mutation {
        Mutation::Put { ttl, .. } => ttl.map(|ttl| ttl.expires_at(now)),
        Mutation::Update { .. } => stored.and_then(|entry| entry.header.expires_at),
        _ => None,
    }
}

/// Returns whether the comparison needs the stored value in addition to its header.
fn needs_stored_value(item: &Item, stored: &Entry) -> bool {
    let is_collection = CollectionKind::of(stored.media_type.as_ref()).is_some();
    // A transaction changes an expiry by writing the same value again.
    let may_be_same = item.condition.is_some()
        && written_value(item).is_some_and(|value| value.len() as u64 == stored.header.value_len);
    is_collection || may_be_same
}

/// Returns whether the item is certain to fail its condition on the revision.
fn is_outdated(store: &dyn Store, item: &Item, stored: Option<&Entry>) -> bool {
    let Some(Condition::Revision(revision)) = item.condition else { return false };
    // A client could name a future revision, which the key might still get. A revision that the
    // store has already applied is never given again, so a missing or newer entry is a conflict.
    revision <= store.applied_revision()
        && stored.is_none_or(|entry| entry.header.revision > revision)
}
