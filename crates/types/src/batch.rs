//! Defines `WriteBatch`, which represents every write. A single put or delete is a batch with one
//! item.
//!
//! Besides its items, a batch can carry information for the store that commits it:
//!
//! - *Listed headers* spare the store from reading again the entries that it has just listed.
//! - *Receipts* are the responses to forwarded requests, which a cluster logs with the writes.
//! - A *hold* asks the store to postpone its next commit until the writer's next batch, the
//!   *successor*, is queued. This lets a busy key take part in every commit.
//!
//! A hold travels in three steps:
//!
//! 1. The writer announces a successor with `with_successor`.
//! 2. The store calls `set_hold` when it commits the batch.
//! 3. The writer passes the result of `take_hold` to the successor's `with_successor`. The store
//!    releases that hold when the successor is queued.

use crate::{
    Edit, Expiry, ForwardId, Header, IdempotencyKey, Key, Page, Patch, Receipt, RequestHash,
    Revision, Timestamp, Ttl, Value,
    commit_hold::{CommitHold, HoldSlot},
    limits::{BATCH_ITEMS_MAX, TRANSACTION_KEYS_MAX},
};
use foldhash::{HashMap, HashMapExt, HashSet, HashSetExt};

/// The fixed overhead of an item in the weight of a batch.
pub(crate) const ITEM_WEIGHT_BYTES: usize = 64;

/// A precondition on a key that must be satisfied for the batch to be applied. It is checked
/// atomically with the write, so no other write can come in between.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// The key exists and has exactly this revision (`If-Match`).
    Revision(Revision),
    /// The key exists, with any revision (`If-Match: *`).
    Present,
    /// The key does not exist (`If-None-Match: *`).
    Absent,
    /// The key does not exist, or was last written in this second or earlier
    /// (`If-Unmodified-Since`). This is less precise than a revision, because it cannot distinguish
    /// writes within the same second.
    UnmodifiedSince(Timestamp),
}

impl Condition {
    /// Returns whether the condition is satisfied. `current` is the header of the key's entry, or
    /// `None` if the key does not exist.
    #[must_use]
    pub fn holds(&self, current: Option<&Header>) -> bool {
        match self {
            Self::Absent => current.is_none(),
            Self::Present => current.is_some(),
            Self::Revision(revision) => current.is_some_and(|header| header.revision == *revision),
            Self::UnmodifiedSince(time) => current
                .is_none_or(|header| header.updated_at.whole_seconds() <= time.whole_seconds()),
        }
    }
}

/// An operation on one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mutation {
    /// Stores a value. If `ttl` is `None`, any existing expiry is cleared.
    Put {
        /// The value to store.
        value: Value,
        /// The TTL of the entry.
        ttl: Option<Ttl>,
    },
    /// Stores a value and keeps the existing expiry.
    Update {
        /// The value to store.
        value: Value,
    },
    /// Modifies the stored value or its expiry.
    Patch(Patch),
    /// Deletes the key. Has no effect if the key does not exist.
    Delete,
    /// Leaves the key unchanged. The item only contributes its condition to the batch.
    Check,
}

impl Mutation {
    /// Creates a mutation that stores `value` with the given expiry.
    #[must_use]
    pub const fn put(value: Value, expiry: Expiry) -> Self {
        match expiry {
            Expiry::Keep => Self::Update { value },
            Expiry::Set(ttl) => Self::Put { value, ttl },
        }
    }

    /// Returns whether the mutation preserves the entry's existing expiry.
    pub(crate) const fn keeps_expiry(&self) -> bool {
        matches!(self, Self::Update { .. } | Self::Patch(Patch { expiry: Expiry::Keep, .. }))
    }

    pub(crate) fn is_increment(&self) -> bool {
        matches!(self, Self::Patch(Patch { edit, .. }) if edit.increment().is_some())
    }

    /// Returns whether every TTL in the mutation is a duration in whole seconds.
    fn has_whole_seconds(&self) -> bool {
        match self {
            Self::Put { ttl, .. } => ttl.is_none_or(Ttl::is_whole_seconds),
            Self::Patch(patch) => patch.has_whole_seconds(),
            Self::Update { .. } | Self::Delete | Self::Check => true,
        }
    }
}

/// One mutation of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// The key to operate on.
    pub key: Key,
    /// The operation to perform.
    pub mutation: Mutation,
    /// The precondition on the key, if any.
    pub condition: Option<Condition>,
}

impl Item {
    /// Returns this item's part of [`WriteBatch::weight`].
    #[must_use]
    pub fn weight(&self) -> usize {
        let value = match &self.mutation {
            Mutation::Put { value, .. } | Mutation::Update { value } => value.len(),
            Mutation::Patch(Patch { edit: Edit::Merge(patch), .. }) => patch.len(),
            Mutation::Patch(_) | Mutation::Delete | Mutation::Check => 0,
        };
        self.key.as_bytes().len() + value + ITEM_WEIGHT_BYTES
    }
}

/// Mutations that are applied atomically. A batch is never empty and contains each key at most
/// once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteBatch {
    items: Vec<Item>,
    idempotency: Option<(IdempotencyKey, RequestHash)>,
    frees_space: bool,
    receipts: Vec<(ForwardId, Receipt)>,
    request_count: usize,
    recreated: Vec<usize>,
    /// The data for [`Self::listed_headers`].
    listed: Option<Box<(Revision, Vec<Header>)>>,
    /// Carries a [`CommitHold`], which asks the store to postpone its next commit until the batch
    /// that follows this one is queued.
    hold: HoldSlot,
}

/// The reason why a list of items is not a valid batch.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The list is empty.
    #[error("the batch is empty; it must have 1 to {BATCH_ITEMS_MAX} items")]
    Empty,
    /// The list has too many items.
    #[error("the batch has {items} items; the limit is {}", exceeded_limits(*items))]
    TooLong {
        /// The number of items in the list.
        items: usize,
    },
    /// Some keys occur more than once. Each pair is the index of a duplicate and the index of the
    /// first occurrence of its key.
    #[error("the batch contains the same key more than once")]
    DuplicateKeys(Vec<(usize, usize)>),
}

impl WriteBatch {
    /// Validates the items and creates a batch.
    ///
    /// # Errors
    /// See [`BatchError`].
    pub fn new(items: Vec<Item>, idempotency: Option<IdempotencyKey>) -> Result<Self, BatchError> {
        if items.is_empty() {
            return Err(BatchError::Empty);
        }
        if items.len() > BATCH_ITEMS_MAX {
            return Err(BatchError::TooLong { items: items.len() });
        }

        if items.len() > 1 {
            let duplicates = duplicate_keys(&items);
            if !duplicates.is_empty() {
                return Err(BatchError::DuplicateKeys(duplicates));
            }
        }
        Ok(Self::from_validated(items, idempotency))
    }

    /// Creates a batch from a sequence of writes, keeping only the last item for each key.
    ///
    /// # Errors
    /// Fails if there are no items, or more than [`TRANSACTION_KEYS_MAX`] distinct keys.
    pub fn last_of_each(mut items: Vec<Item>) -> Result<Self, BatchError> {
        if items.len() > 1 {
            keep_last_item_of_each_key(&mut items);
        }

        match items.len() {
            0 => Err(BatchError::Empty),
            1..=TRANSACTION_KEYS_MAX => Ok(Self::from_validated(items, None)),
            count => Err(BatchError::TooLong { items: count }),
        }
    }

    /// Creates a batch with a single item, which is always valid.
    #[must_use]
    pub fn one(item: Item, idempotency: Option<IdempotencyKey>) -> Self {
        Self::from_validated(vec![item], idempotency)
    }

    fn from_validated(items: Vec<Item>, idempotency: Option<IdempotencyKey>) -> Self {
        let idempotency = idempotency.map(|key| (key, RequestHash::of(&items)));
        Self {
            items,
            idempotency,
            frees_space: false,
            receipts: Vec::new(),
            request_count: 1,
            recreated: Vec::new(),
            listed: None,
            hold: HoldSlot::default(),
        }
    }

    /// Creates a batch that deletes the entries of a page, as a store has returned it. That store
    /// then does not have to read their headers again.
    ///
    /// # Errors
    /// Fails like [`Self::last_of_each`].
    pub fn deleting(page: Page) -> Result<Self, BatchError> {
        let mut items = Vec::with_capacity(page.entries.len());
        let mut headers = Vec::with_capacity(page.entries.len());
        for entry in page.entries {
            items.push(Item { key: entry.key, mutation: Mutation::Delete, condition: None });
            headers.push(entry.header);
        }
        let mut batch = Self::last_of_each(items)?;

        // If a duplicate key was dropped, the headers do not line up with the items.
        if batch.items.len() == headers.len() {
            batch.listed = Some(Box::new((page.applied, headers)));
        }
        Ok(batch)
    }

    /// Like [`Self::deleting`], on the condition that no key has changed since it was listed. An
    /// entry that has expired at `now` must still look missing.
    ///
    /// # Errors
    /// Fails like [`Self::last_of_each`].
    pub fn deleting_unchanged(page: Page, now: Timestamp) -> Result<Self, BatchError> {
        let headers: Vec<Header> = page.entries.iter().map(|entry| entry.header).collect();
        let mut batch = Self::deleting(page)?;

        // A page has no duplicate keys, so the headers line up with the items.
        for (item, header) in batch.items.iter_mut().zip(headers) {
            let unchanged = Condition::Revision(header.revision);
            item.condition = Some(if header.is_live(now) { unchanged } else { Condition::Absent });
        }
        Ok(batch)
    }

    /// For a batch from [`Self::deleting`], returns the page's revision and the header of each item.
    #[must_use]
    pub fn listed_headers(&self) -> Option<(Revision, &[Header])> {
        self.listed.as_deref().map(|(revision, headers)| (*revision, &headers[..]))
    }

    /// Records that the batch combines the writes of this many independent requests.
    #[must_use]
    pub fn with_request_count(self, count: usize) -> Self {
        Self { request_count: count.max(1), ..self }
    }

    /// Returns the number of requests whose writes the batch contains, which is at least one.
    #[must_use]
    pub const fn request_count(&self) -> usize {
        self.request_count
    }

    /// Marks the items at these indexes as writes that follow a delete of their key. Such an entry
    /// gets a new creation time, but its version keeps counting, because the change feed reports no
    /// delete.
    #[must_use]
    pub fn with_recreated(self, mut indexes: Vec<usize>) -> Self {
        indexes.sort_unstable();
        Self { recreated: indexes, ..self }
    }

    /// Returns the indexes from [`Self::with_recreated`] in ascending order.
    #[must_use]
    pub fn recreated(&self) -> &[usize] {
        &self.recreated
    }

    /// Announces that another batch is likely to follow as soon as this one has its outcome. `hold`
    /// is the hold that this batch's predecessor received.
    #[doc(hidden)]
    #[must_use]
    pub fn with_successor(self, hold: Option<CommitHold>) -> Self {
        Self { hold: HoldSlot::new(hold), ..self }
    }

    /// Returns whether [`Self::with_successor`] was called.
    #[doc(hidden)]
    #[must_use]
    pub const fn has_successor(&self) -> bool {
        self.hold.exists()
    }

    /// Removes the batch's hold and returns it.
    #[doc(hidden)]
    pub fn take_hold(&self) -> Option<CommitHold> {
        self.hold.replace(None)
    }

    /// Stores a hold for the batch's successor, if it has one.
    #[doc(hidden)]
    pub fn set_hold(&self, hold: &CommitHold) {
        self.hold.replace(Some(hold.clone()));
    }

    /// Identifies retries of this batch by `hash`, the hash of the request that produced it,
    /// instead of by the hash of its items.
    #[must_use]
    pub fn for_request(self, hash: RequestHash) -> Self {
        Self { idempotency: self.idempotency.map(|(key, _)| (key, hash)), ..self }
    }

    /// Attaches a receipt for each request that another cluster node forwarded to the leader and
    /// that this batch commits.
    #[must_use]
    pub fn with_receipts(self, receipts: Vec<(ForwardId, Receipt)>) -> Self {
        Self { receipts, ..self }
    }

    /// Returns the receipts that a cluster logs if the batch is applied.
    #[must_use]
    pub fn receipts(&self) -> &[(ForwardId, Receipt)] {
        &self.receipts
    }

    /// Returns the items in their original order.
    #[must_use]
    pub fn items(&self) -> &[Item] {
        &self.items
    }

    /// Returns the idempotency key and the request hash, if the caller sent an idempotency key.
    #[must_use]
    pub const fn idempotency(&self) -> Option<&(IdempotencyKey, RequestHash)> {
        self.idempotency.as_ref()
    }

    /// Returns whether no item stores a value. Such a batch can only free space, so it is accepted
    /// even when the disk is full.
    #[must_use]
    pub fn only_deletes(&self) -> bool {
        self.items.iter().all(|item| matches!(item.mutation, Mutation::Delete | Mutation::Check))
    }

    /// Marks the batch as one that helps to remove data although it stores values, such as a pop
    /// from a list.
    #[must_use]
    pub fn freeing_space(self) -> Self {
        Self { frees_space: true, ..self }
    }

    /// Returns whether a store accepts the batch while it is low on disk space.
    #[must_use]
    pub fn frees_space(&self) -> bool {
        self.frees_space || self.only_deletes()
    }

    /// Returns whether every TTL in the batch is a duration in whole seconds.
    #[must_use]
    pub fn has_whole_seconds(&self) -> bool {
        self.items.iter().all(|item| item.mutation.has_whole_seconds())
    }

    /// Returns the patches in the batch with their keys.
    pub fn patches(&self) -> impl Iterator<Item = (&Key, &Patch)> {
        self.items.iter().filter_map(|item| {
            if let Mutation::Patch(patch) = &item.mutation {
                Some((&item.key, patch))
            } else {
                None
            }
        })
    }

    /// Estimates the size of the batch in bytes, as the size of its keys and values plus a fixed
    /// overhead per item.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.items.iter().map(Item::weight).sum()
    }
}

fn keep_last_item_of_each_key(items: &mut Vec<Item>) {
    // Seen from the end, the last item of a key is the first one to insert that key.
    let mut seen = HashSet::with_capacity(items.len());
    let mut is_last_reversed: Vec<bool> =
        items.iter().rev().map(|item| seen.insert(&item.key)).collect();

    // `retain` starts at the front, so each item pops its own flag and none gets the default.
    items.retain(|_| is_last_reversed.pop().unwrap_or_default());
}

/// Names each limit that a batch of this length may have exceeded, because
/// [`WriteBatch::last_of_each`] accepts more items than [`WriteBatch::new`].
fn exceeded_limits(items: usize) -> String {
    if items > TRANSACTION_KEYS_MAX {
        format!("{BATCH_ITEMS_MAX}, or {TRANSACTION_KEYS_MAX} for a transaction")
    } else {
        BATCH_ITEMS_MAX.to_string()
    }
}

/// Returns the pairs for [`BatchError::DuplicateKeys`].
fn duplicate_keys(items: &[Item]) -> Vec<(usize, usize)> {
    let mut first_indexes = HashMap::with_capacity(items.len());
    let mut duplicates = Vec::new();
    for (index, item) in items.iter().enumerate() {
        let first = *first_indexes.entry(&item.key).or_insert(index);
        if first != index {
            duplicates.push((index, first));
        }
    }
    duplicates
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_for_too_many_items_names_the_limit_that_applies() {
        for (items, limits) in [
            (BATCH_ITEMS_MAX + 1, "10000"),
            (TRANSACTION_KEYS_MAX, "10000"),
            (TRANSACTION_KEYS_MAX + 1, "10000, or 1000000 for a transaction"),
        ] {
            let expected = format!("the batch has {items} items; the limit is {limits}");
            assert_eq!(BatchError::TooLong { items }.to_string(), expected);
        }
    }
}
