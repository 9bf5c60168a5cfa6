//! Caches the hashes that the commands of a transaction or pipeline have parsed. Without this
//! cache, N commands on one hash would parse and serialize it N times.
//!
//! The `TransactionView` is always up to date on whether a hash exists and when it expires, but the
//! value in the view may be older than the cached one. The caller must write the changes back to
//! the view before any other command uses the value and before the commit.
//!
//! A small hash is stored as one JSON object. When a write-back first makes it large (see
//! `is_large`), it is converted to a *paged* hash, whose fields are spread over several entries.

use foldhash::HashMap;
use kvstore_service::{
    Budget, Collection, Permission, RejectionReason, Reservation, TransactionValue, TransactionView,
};
use kvstore_types::{CollectionKind, Key, MediaType, Projection, Ttl};

use crate::{
    error::CommandError,
    hash::RedisHash,
    limits::{ALWAYS_JSON_FIELDS_MAX, PAGED_FIELDS_MAX},
};

/// Smaller hashes are parsed and written by each command, which is cheaper than caching them.
const CACHED_BYTES_MIN: usize = 512;

#[derive(Default)]
pub(crate) struct HashCache(HashMap<Key, OpenHash>);

/// A hash that was taken out of the cache for one command.
#[derive(Default)]
pub(crate) struct OpenHash {
    pub(crate) hash: RedisHash,
    /// The length of the value in the view.
    pub(crate) stored_bytes: usize,
    /// An upper bound on the number of bytes that the unwritten changes add to `stored_bytes`.
    growth_bytes: usize,
    reservation: Option<Reservation>,
    /// Whether `is_large` was already true when the hash was parsed. Such a hash stays a JSON
    /// object, because a hash is only converted by the write that makes it large.
    was_large: bool,
    has_tried_conversion: bool,
}

impl HashCache {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Takes a hash out of the cache, or parses it. A missing key is an empty hash. The caller must
    /// pass the result to [`Self::put_back`].
    pub(crate) fn open(
        &mut self,
        view: &mut TransactionView,
        budget: &Budget,
        key: &Key,
    ) -> Result<OpenHash, CommandError> {
        let content = view.get(key, Projection::Full)?;
        match (content, self.0.remove(key)) {
            (None, _) => Ok(OpenHash::default()),
            (Some(_), Some(cached)) => Ok(cached),
            (Some(content), None) => match OpenHash::parse(view, &content, budget) {
                Err(error) if error.is_retryable() && !self.is_empty() => {
                    self.evict_all(view)?;
                    OpenHash::parse(view, &content, budget)
                }
                parsed => parsed,
            },
        }
    }

    pub(crate) fn put_back(&mut self, key: Key, open: OpenHash) {
        if open.stored_bytes >= CACHED_BYTES_MIN {
            self.0.insert(key, open);
        }
    }

    /// Runs a command that can add up to `growth_bytes` to the stored value. The command must not
    /// fail after it has changed the hash.
    pub(crate) fn update<T>(
        &mut self,
        (view, budget): (&mut TransactionView, &Budget),
        key: Key,
        (growth_bytes, value_bytes_max): (usize, usize),
        command: impl FnOnce(&mut RedisHash) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        let mut open = self.open(view, budget, &key)?;
        // Convert a growing hash to a paged hash early. Otherwise a long pipeline could add more
        // fields than one transaction can convert.
        let is_conversion_due = !open.was_large
            && (PAGED_FIELDS_MAX / 3..PAGED_FIELDS_MAX).contains(&open.hash.len())
            && is_large(view, open.hash.len(), open.stored_bytes + open.hash.memory_bytes())
            && !std::mem::replace(&mut open.has_tried_conversion, true);
        let can_defer_write = open.stored_bytes >= CACHED_BYTES_MIN
            && !is_conversion_due
            && open.stored_bytes + open.growth_bytes + growth_bytes <= value_bytes_max
            && reserve(&mut open.reservation, budget, open.hash.memory_bytes() + growth_bytes)
                .is_ok();
        if can_defer_write {
            open.growth_bytes += growth_bytes;
            let result = command(&mut open.hash);
            let is_deleted = open.hash.is_changed && open.hash.len() == 0;
            let written = if is_deleted { open.write(view, &key) } else { Ok(()) };
            self.put_back(key, open);
            return written.and(result);
        }
        // The view may reject the new value, and the changed hash is then dropped from the cache.
        // Write the changes of earlier commands first, so that they are not lost with it.
        if let Err(error) = open.write(view, &key) {
            self.put_back(key, open);
            return Err(error);
        }
        let result = command(&mut open.hash)?;
        open.write(view, &key).map(|()| result)
    }

    /// Writes all changes to the view.
    pub(crate) fn write_all(&mut self, view: &mut TransactionView) -> Result<(), CommandError> {
        self.0.iter_mut().try_for_each(|(key, open)| open.write_if_present(view, key))
    }

    /// Writes the changes of one hash to the view and forgets the hash.
    pub(crate) fn evict(
        &mut self,
        view: &mut TransactionView,
        key: &Key,
    ) -> Result<(), CommandError> {
        self.0.get_mut(key).map_or(Ok(()), |open| open.write_if_present(view, key))?;
        self.0.remove(key);
        Ok(())
    }

    pub(crate) fn evict_all(&mut self, view: &mut TransactionView) -> Result<(), CommandError> {
        self.write_all(view).map(|()| self.discard())
    }

    /// Forgets all hashes, including their unwritten changes.
    pub(crate) fn discard(&mut self) {
        self.0.clear();
    }
}

impl OpenHash {
    fn parse(
        view: &TransactionView,
        content: &TransactionValue,
        budget: &Budget,
    ) -> Result<Self, CommandError> {
        let (mut reservation, stored_bytes) = (None, content.bytes.len());
        let hash =
            RedisHash::parse(content, &mut |bytes| reserve(&mut reservation, budget, bytes))?;
        if stored_bytes >= CACHED_BYTES_MIN {
            reserve(&mut reservation, budget, hash.memory_bytes())?;
        }
        let was_large = is_large(view, hash.len(), stored_bytes);
        Ok(Self {
            hash,
            stored_bytes,
            growth_bytes: 0,
            reservation,
            was_large,
            has_tried_conversion: false,
        })
    }

    /// Writes the changes only if the key still exists, because setting a TTL in the past deletes
    /// the key without notifying the cache.
    fn write_if_present(
        &mut self,
        view: &mut TransactionView,
        key: &Key,
    ) -> Result<(), CommandError> {
        if self.hash.is_changed && view.contains(key, Permission::Write)? {
            self.write(view, key)
        } else {
            Ok(())
        }
    }

    /// Writes the changes to the view. If no fields remain, deletes the key.
    fn write(&mut self, view: &mut TransactionView, key: &Key) -> Result<(), CommandError> {
        if !self.hash.is_changed {
            return Ok(());
        }
        self.stored_bytes = if self.hash.len() == 0 {
            view.delete(key).map(|()| 0)?
        } else {
            let (bytes, ttl) = (self.hash.to_json(), view.ttl_before_write(key)?.flatten());
            let length = bytes.len();
            if !self.was_large
                && is_large(view, self.hash.len(), length)
                && self.hash.len() <= PAGED_FIELDS_MAX
                && view.supports_collections()
                && self.hash.has_only_strings()
            {
                view.atomically(|view| self.write_paged(view, key, ttl)).map(|()| 0)?
            } else {
                let media_type = Some(MediaType::json());
                view.put(key, TransactionValue { bytes, media_type, ttl }).map(|()| length)?
            }
        };
        (self.hash.is_changed, self.growth_bytes) = (false, 0);
        Ok(())
    }

    fn write_paged(
        &self,
        view: &mut TransactionView,
        key: &Key,
        ttl: Option<Ttl>,
    ) -> Result<(), CommandError> {
        let mut paged = Collection::empty(key.clone(), CollectionKind::Hash, ttl);
        for [field, value] in self.hash.pairs() {
            paged.append_field(view, &field.bytes(), &value.bytes())?;
        }
        Ok(paged.save(view)?)
    }
}

/// Returns whether a hash has enough bytes and enough fields to be converted to a paged hash.
const fn is_large(view: &TransactionView, fields: usize, bytes: usize) -> bool {
    let limit = view.collections().hash_document_bytes_max;
    limit > 0 && bytes > limit && fields > ALWAYS_JSON_FIELDS_MAX
}

/// Reserves memory for a hash. The reservation is capped at a third of the budget even if the hash
/// needs more, so that any stored hash can be used on an idle server.
fn reserve(
    reservation: &mut Option<Reservation>,
    budget: &Budget,
    bytes: usize,
) -> Result<(), CommandError> {
    let is_reserved = reservation
        .get_or_insert_with(|| budget.empty_reservation())
        .resize((bytes as u64).min(budget.limit() / 3));
    if is_reserved { Ok(()) } else { Err(RejectionReason::MemoryFull.into()) }
}
