//! `WriteBatch`: the one form in which every write travels. A put or a delete is a batch of one.

use std::collections::{HashMap, HashSet};

use crate::{
    Edit, Expiry, Header, IdempotencyKey, Key, Patch, RequestHash, Revision, Timestamp, Ttl, Value,
    encoding::Writer, limits::BATCH_ITEMS_MAX,
};

/// What must hold of a key for the batch to be applied. Decided where the write is ordered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// The key is there with exactly this revision (`If-Match`).
    Revision(Revision),
    /// The key is there, whatever its revision (`If-Match: *`).
    Present,
    /// The key is absent (`If-None-Match: *`).
    Absent,
    /// The key is absent, or was last written in this second or before it (`If-Unmodified-Since`). A revision is exact, a second is not.
    UnmodifiedSince(Timestamp),
}

impl Condition {
    /// Whether it holds of a key with this entry, or without one.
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

/// What to do to a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mutation {
    /// Store a value; without `ttl`, an earlier expiry is cleared.
    Put {
        /// The value.
        value: Value,
        /// When it expires.
        ttl: Option<Ttl>,
    },
    /// Store a value and leave the expiry as it is.
    Update {
        /// The value.
        value: Value,
    },
    /// Change what is stored.
    Patch(Patch),
    /// Remove the key. Of an absent key it changes nothing.
    Delete,
    /// Leave the key as it is: the item is there for its condition.
    Check,
}

impl Mutation {
    /// Stores a value that expires so.
    #[must_use]
    pub const fn put(value: Value, expiry: Expiry) -> Self {
        match expiry {
            Expiry::Keep => Self::Update { value },
            Expiry::Set(ttl) => Self::Put { value, ttl },
        }
    }

    /// Whether the entry expires when it did before.
    pub(crate) const fn keeps_expiry(&self) -> bool {
        matches!(self, Self::Update { .. } | Self::Patch(Patch { expiry: Expiry::Keep, .. }))
    }

    pub(crate) fn is_increment(&self) -> bool {
        matches!(self, Self::Patch(Patch { edit, .. }) if edit.increment().is_some())
    }
}

/// One mutation of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// The key it is about.
    pub key: Key,
    /// What to do.
    pub mutation: Mutation,
    /// What must hold for it.
    pub condition: Option<Condition>,
}

/// Mutations that are applied together or not at all. Non-empty, and each key occurs once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteBatch {
    items: Vec<Item>,
    idempotency: Option<(IdempotencyKey, RequestHash)>,
}

/// Why items do not make a batch.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// No items.
    #[error("the batch has no items; it takes 1 to {BATCH_ITEMS_MAX}")]
    Empty,
    /// Too many items.
    #[error("the batch has {items} items; the limit is {BATCH_ITEMS_MAX}")]
    TooLong {
        /// How many it has.
        items: usize,
    },
    /// Keys that occur more than once: (position, position of the first occurrence).
    #[error("the batch names a key twice")]
    DuplicateKeys(Vec<(usize, usize)>),
}

impl RequestHash {
    /// The hash of a request in its parts.
    #[must_use]
    pub fn of_parts(parts: &[&[u8]]) -> Self {
        let mut hasher = blake3::Hasher::new();
        for part in parts {
            hasher.update(&(part.len() as u64).to_le_bytes());
            hasher.update(part);
        }
        Self(*hasher.finalize().as_bytes())
    }

    /// The hash of a batch's items, conditions included.
    #[must_use]
    pub fn of(items: &[Item]) -> Self {
        let mut hasher = blake3::Hasher::new();
        let mut buffer = Vec::with_capacity(300);
        for item in items {
            buffer.clear();
            buffer.put_varint(item.key.as_bytes().len() as u64);
            buffer.extend_from_slice(item.key.as_bytes());
            match item.condition {
                None => buffer.push(0),
                Some(Condition::Revision(revision)) => {
                    buffer.push(1);
                    buffer.put_varint(revision.0);
                }
                Some(Condition::Present) => buffer.push(2),
                Some(Condition::Absent) => buffer.push(3),
                Some(Condition::UnmodifiedSince(time)) => {
                    buffer.push(4);
                    buffer.extend_from_slice(&time.as_micros().to_le_bytes());
                }
            }
            match &item.mutation {
                Mutation::Delete => buffer.push(0),
                Mutation::Check => buffer.push(2),
                Mutation::Put { value, .. } | Mutation::Update { value } => {
                    let (bytes, media_type) = (&value.bytes, &value.media_type);
                    buffer.push(if media_type.is_some() { 3 } else { 1 });
                    match &item.mutation {
                        Mutation::Put { ttl, .. } => buffer.put_varint(ttl.map_or(0, Ttl::code)),
                        _ => buffer.put_varint(u64::MAX),
                    }
                    if let Some(media_type) = media_type {
                        buffer.put_varint(media_type.as_str().len() as u64);
                        buffer.extend_from_slice(media_type.as_str().as_bytes());
                    }
                    buffer.put_varint(bytes.len() as u64);
                    hasher.update(&buffer);
                    buffer.clear();
                    hasher.update(bytes);
                }
                Mutation::Patch(Patch { edit, expiry, .. }) => {
                    buffer.push(4);
                    match expiry {
                        Expiry::Keep => buffer.put_varint(u64::MAX),
                        Expiry::Set(ttl) => buffer.put_varint(ttl.map_or(0, Ttl::code)),
                    }
                    match edit {
                        Edit::Keep => buffer.push(0),
                        Edit::Increment(by) => {
                            buffer.push(1);
                            buffer.extend_from_slice(&by.to_le_bytes());
                        }
                        Edit::IncrementFor { by, initial_ttl } => {
                            buffer.push(3);
                            buffer.extend_from_slice(&by.to_le_bytes());
                            buffer.put_varint(initial_ttl.code());
                        }
                        Edit::Merge(patch) => {
                            buffer.push(2);
                            buffer.put_varint(patch.len() as u64);
                            hasher.update(&buffer);
                            buffer.clear();
                            hasher.update(patch.as_bytes());
                        }
                    }
                }
            }
            hasher.update(&buffer);
        }
        Self(*hasher.finalize().as_bytes())
    }
}

impl RequestHash {
    /// The hash of the same items as versions took it that kept no media types: their records are repeated for as long as they live.
    pub(crate) fn without_media_types(items: &[Item]) -> Self {
        let mut items = items.to_vec();
        for item in &mut items {
            if let Mutation::Put { value, .. } | Mutation::Update { value } = &mut item.mutation {
                *value = value.bytes.clone().into();
            }
        }
        Self::of(&items)
    }
}

impl WriteBatch {
    /// Checks items and makes them a batch.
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
            let mut first_indexes = HashMap::with_capacity(items.len());
            let duplicates: Vec<_> = items
                .iter()
                .enumerate()
                .filter_map(|(index, item)| match first_indexes.entry(&item.key) {
                    std::collections::hash_map::Entry::Occupied(seen) => Some((index, *seen.get())),
                    std::collections::hash_map::Entry::Vacant(slot) => {
                        slot.insert(index);
                        None
                    }
                })
                .collect();
            if !duplicates.is_empty() {
                return Err(BatchError::DuplicateKeys(duplicates));
            }
        }
        Ok(Self::from_validated(items, idempotency))
    }

    /// A batch of items that follow each other: of each key the last one counts.
    ///
    /// # Errors
    /// There are no items, or too many keys.
    pub fn last_of_each(mut items: Vec<Item>) -> Result<Self, BatchError> {
        if items.len() > 1 {
            let mut seen = HashSet::with_capacity(items.len());
            let mut is_last: Vec<bool> =
                items.iter().rev().map(|item| seen.insert(&item.key)).collect();
            items.retain(|_| is_last.pop().unwrap_or_default());
        }
        match items.len() {
            0 => Err(BatchError::Empty),
            1..=BATCH_ITEMS_MAX => Ok(Self::from_validated(items, None)),
            items => Err(BatchError::TooLong { items }),
        }
    }

    /// A batch of one: no rule of a batch can be broken.
    #[must_use]
    pub fn one(item: Item, idempotency: Option<IdempotencyKey>) -> Self {
        Self::from_validated(vec![item], idempotency)
    }

    fn from_validated(items: Vec<Item>, idempotency: Option<IdempotencyKey>) -> Self {
        let idempotency = idempotency.map(|key| (key, RequestHash::of(&items)));
        Self { items, idempotency }
    }

    /// The same batch, whose repeat is known by the hash of the request that it was made of.
    #[must_use]
    pub fn for_request(self, hash: RequestHash) -> Self {
        Self { idempotency: self.idempotency.map(|(key, _)| (key, hash)), ..self }
    }

    /// The items, in the order in which they were given.
    #[must_use]
    pub fn items(&self) -> &[Item] {
        &self.items
    }

    /// The idempotency key with the hash of the mutations, if the caller sent one.
    #[must_use]
    pub const fn idempotency(&self) -> Option<&(IdempotencyKey, RequestHash)> {
        self.idempotency.as_ref()
    }

    /// Whether no item stores a value. Such a batch frees space, so a full disk does not refuse it.
    #[must_use]
    pub fn only_deletes(&self) -> bool {
        !self.items.iter().any(|item| {
            matches!(
                item.mutation,
                Mutation::Put { .. } | Mutation::Update { .. } | Mutation::Patch(_)
            )
        })
    }

    /// Whether each time to live in it is a duration of whole seconds.
    #[must_use]
    pub fn has_whole_seconds(&self) -> bool {
        self.items.iter().all(|item| match &item.mutation {
            Mutation::Patch(Patch { edit: Edit::IncrementFor { initial_ttl, .. }, .. })
                if !initial_ttl.is_whole_seconds() =>
            {
                false
            }
            Mutation::Put { ttl, .. } | Mutation::Patch(Patch { expiry: Expiry::Set(ttl), .. }) => {
                ttl.is_none_or(Ttl::is_whole_seconds)
            }
            _ => true,
        })
    }

    /// The patches, each with its key.
    pub fn patches(&self) -> impl Iterator<Item = (&Key, &Patch)> {
        self.items.iter().filter_map(|item| {
            if let Mutation::Patch(patch) = &item.mutation {
                Some((&item.key, patch))
            } else {
                None
            }
        })
    }

    /// Bytes of its keys and values, with a fixed sum per item for what surrounds them.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.items
            .iter()
            .map(|item| {
                let value = match &item.mutation {
                    Mutation::Put { value, .. } | Mutation::Update { value } => value.len(),
                    Mutation::Patch(Patch { edit: Edit::Merge(patch), .. }) => patch.len(),
                    Mutation::Patch(_) | Mutation::Delete | Mutation::Check => 0,
                };
                item.key.as_bytes().len() + value + 64
            })
            .sum()
    }
}
