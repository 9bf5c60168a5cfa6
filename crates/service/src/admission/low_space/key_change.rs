//! Compares the items of a batch with the stored entries. When the disk is nearly full, the
//! low-space policy uses the result to accept the writes that help to drain a job queue.
//!
//! A large collection consists of a *head*, which is the entry under its key, and of hidden *parts*
//! that hold its elements.

use kvstore_storage::{Store, StoreError};
use kvstore_types::{
    CollectionKind, Condition, Consistency, Edit, Entry, Item, Key, MediaType, Mutation,
    Projection, Timestamp, Value, WriteBatch,
};

use crate::{
    change_feed::messages,
    collections::{CollectionSize, is_part, is_staged_head},
    limits::{LEASE_BYTES_MAX, LEASE_SECONDS_MAX},
};

/// The approximate size of an entry's metadata.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

#[derive(Default)]
pub(super) struct BatchChanges {
    /// The keys whose contents change. Keys that only get a new expiry are not included.
    pub(super) keys: Vec<KeyChange>,
    /// The size of the values that are written again only because their expiry changes.
    pub(super) rewritten_bytes: u64,
}

impl BatchChanges {
    /// Returns `None` if the batch is certain to fail one of its conditions.
    pub(super) async fn read(
        store: &dyn Store,
        batch: &WriteBatch,
        now: Timestamp,
    ) -> Result<Option<Self>, StoreError> {
        let mut changes = Self::default();
        let mut consistency = Consistency::Linearizable;
        for item in batch.items() {
            // The head of a collection accounts for its parts. A staged collection, which a client
            // is still building, has a hidden head that looks like a part.
            let key = item.key.as_str();
            if is_part(key) && !is_staged_head(key) {
                continue;
            }

            match KeyChange::read(store, item, consistency, now).await? {
                Comparison::Changed(change) => changes.keys.push(change),
                Comparison::Rewritten(bytes) => changes.rewritten_bytes += bytes,
                Comparison::Unchanged => {}
                Comparison::Outdated => return Ok(None),
            }

            // The first read has waited for the read barrier, so local data is now recent enough.
            consistency = Consistency::Stale;
        }

        Ok(Some(changes))
    }

    /// Returns the change in the logical size of the data.
    pub(super) fn growth(&self) -> i64 {
        self.keys.iter().map(KeyChange::growth).sum()
    }
}

enum Comparison {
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

/// The size and type of a value. The default stands for a missing key.
#[derive(Clone, Copy, Default)]
pub(super) struct KeyContents {
    /// The estimated size of the whole entry, including its key and its metadata.
    bytes: u64,
    /// The number of elements, which is 1 for a plain value.
    pub(super) length: u64,
    pub(super) kind: Option<CollectionKind>,
    pub(super) is_hash: bool,
    /// The last ID of a stream that has consumer groups.
    grouped_last_id: Option<u128>,
    /// Whether this is a set or a sorted set that fits in one entry.
    pub(super) is_small_set: bool,
}

impl KeyContents {
    fn of_stored(item: &Item, entry: &Entry) -> Self {
        // The value is absent if only the header was read.
        let value = entry.value.as_deref().unwrap_or_default();
        Self::new(item, entry.media_type.as_ref(), entry.header.value_len, value)
    }

    fn of_plain_value(item: &Item, value_len: u64) -> Self {
        Self::new(item, None, value_len, &[])
    }

    /// `value` is needed only for a collection.
    fn new(item: &Item, media_type: Option<&MediaType>, value_len: u64, value: &[u8]) -> Self {
        let kind = CollectionKind::of(media_type);
        let size = kind.and_then(|kind| CollectionSize::of_head(kind, value));
        let size = size.unwrap_or(CollectionSize {
            length: 1,
            bytes: value_len,
            is_paged: false,
            grouped_last_id: None,
        });

        // Each element counts one separator byte. A hash instead adds only the braces of its JSON
        // object, so that converting a small hash to a paged one does not count as growth.
        let is_paged_hash = kind == Some(CollectionKind::Hash);
        let separators = if is_paged_hash { "{}".len() as u64 } else { size.length };
        let key_bytes = item.key.as_bytes().len() as u64;

        // A small hash is stored as a JSON object.
        let is_json_object = kind.is_none() && value.starts_with(b"{");
        let is_set = matches!(kind, Some(CollectionKind::Set | CollectionKind::SortedSet));

        Self {
            bytes: ENTRY_OVERHEAD_BYTES + key_bytes + size.bytes + separators,
            length: size.length,
            grouped_last_id: size.grouped_last_id,
            kind,
            is_hash: is_paged_hash || is_json_object,
            is_small_set: is_set && !size.is_paged,
        }
    }
}

impl KeyChange {
    async fn read(
        store: &dyn Store,
        item: &Item,
        consistency: Consistency,
        now: Timestamp,
    ) -> Result<Comparison, StoreError> {
        let mut stored = store.read(&item.key, Projection::Header, consistency).await?;
        let expires_at = expiry_after(item, stored.as_ref(), now);
        if stored.as_ref().is_some_and(|entry| needs_stored_value(item, entry)) {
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

        // A stream with the same last ID and the same size has gained and lost no entries, so only
        // its consumer groups have changed, as in a delivery or an acknowledgment.
        let changes_only_groups = after.grouped_last_id.is_some()
            && after.grouped_last_id == before.grouped_last_id
            && after.bytes == before.bytes;
        if changes_only_groups {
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

    const fn growth(&self) -> i64 {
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
