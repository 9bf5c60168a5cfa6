//! Moves documents between the view and their parsed form. Without a cache of parsed documents, N
//! commands of a transaction or pipeline would parse and serialize one hash N times, as pipelined
//! `HINCRBY` commands on a hash with hundreds of fields do.
//!
//! 1. [`HashCache::open`] takes a document out of the cache, or parses the value in the view.
//! 2. [`HashCache::update`] runs a command on it, and decides whether the change can stay cached.
//! 3. [`OpenHash::write`] stores it in the view, as a collection if it has become large.
//!    [`OpenHash::write_with_field_ttls`] stores it as a collection if a field gets a TTL.
//!
//! The view is always up to date on whether a hash exists and when it expires, but its value may be
//! older than the cached one. The caller must write the changes back before any other command uses
//! the value, and before the commit.

use foldhash::HashMap;
use kvstore_service::{
    Budget, Collection, Permission, RejectionReason, Reservation, TransactionValue,
    TransactionView, ViewError,
};
use kvstore_types::{CollectionKind, Key, Projection, limits::HASH_CONVERTED_FIELDS_MAX};

use super::document::HashDocument;
use crate::{error::CommandError, limits::DEFERRED_FIELDS_MAX};

/// Smaller hashes are parsed and written by each command, which is cheaper than caching them.
const CACHED_BYTES_MIN: usize = 512;

const NOT_ONLY_STRINGS: CommandError = CommandError::text(
    "ERR this hash has JSON values that are not plain strings, so its fields cannot get a TTL; \
     overwrite those values with HSET first",
);

/// The number of bytes that a command can add to a stored hash, and the limit on its size.
#[derive(Clone, Copy)]
pub(crate) struct HashGrowth {
    pub(crate) added_bytes_max: usize,
    pub(crate) value_bytes_max: usize,
}

#[derive(Default)]
pub(crate) struct HashCache(HashMap<Key, OpenHash>);

impl HashCache {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn has_unwritten_changes(&self, key: &Key) -> bool {
        self.0.get(key).is_some_and(|open| open.document.is_changed())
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
        let cached = self.0.remove(key);
        let Some(content) = content else { return Ok(OpenHash::default()) };
        if let Some(cached) = cached {
            return Ok(cached);
        }

        match OpenHash::parse(&content, budget) {
            // The other cached hashes may be using the memory that this hash needs.
            Err(error) if error.is_retryable() && !self.is_empty() => {
                self.evict_all(view)?;
                OpenHash::parse(&content, budget)
            }
            parsed => parsed,
        }
    }

    pub(crate) fn put_back(&mut self, key: Key, open: OpenHash) {
        if open.is_worth_caching() {
            self.0.insert(key, open);
        }
    }

    /// Runs a command that can add `growth` to the stored value. The command must not fail after it
    /// has changed the hash.
    ///
    /// The write is *deferred*, which means that the change stays in the cache, if the hash is
    /// large enough to be cached and certainly stays within the limits on size and memory.
    /// Otherwise the change is written at once, so that this command gets any resulting error.
    pub(crate) fn update<T>(
        &mut self,
        view: &mut TransactionView,
        budget: &Budget,
        key: Key,
        growth: HashGrowth,
        command: impl FnOnce(&mut HashDocument) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        let mut open = self.open(view, budget, &key)?;

        let is_deferred = open.try_defer_write(view, budget, growth);
        if is_deferred {
            let result = command(&mut open.document);
            // The view must always know whether the hash exists.
            let is_deleted = open.document.is_changed() && open.document.len() == 0;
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

        // The hash is not put back, so the next command parses the value in the view again.
        let result = command(&mut open.document)?;
        open.write(view, &key).map(|()| result)
    }

    /// Writes all changes to the view.
    pub(crate) fn write_all(&mut self, view: &mut TransactionView) -> Result<(), CommandError> {
        let result = self.0.iter_mut().try_for_each(|(key, open)| open.write_if_present(view, key));

        // Forget the hashes that have become collections. Commands change those without this cache,
        // so a cached copy would be outdated if the hash became a JSON object again.
        self.0.retain(|_, open| open.is_stored_as_json());
        result
    }

    /// Writes the changes of one hash to the view and forgets the hash.
    pub(crate) fn evict(
        &mut self,
        view: &mut TransactionView,
        key: &Key,
    ) -> Result<(), CommandError> {
        if let Some(open) = self.0.get_mut(key) {
            open.write_if_present(view, key)?;
        }
        self.0.remove(key);
        Ok(())
    }

    pub(crate) fn evict_all(&mut self, view: &mut TransactionView) -> Result<(), CommandError> {
        self.write_all(view)?;
        self.discard();
        Ok(())
    }

    /// Forgets all hashes, including their unwritten changes.
    pub(crate) fn discard(&mut self) {
        self.0.clear();
    }
}

/// A parsed document, whose changes may not have been written to the view yet.
#[derive(Default)]
pub(crate) struct OpenHash {
    document: HashDocument,
    /// The length of the JSON object in the view, or 0 if the key is missing or holds a collection.
    stored_bytes: usize,
    /// An upper bound on the number of bytes that the unwritten changes add to `stored_bytes`.
    growth_bytes: usize,
    reservation: Option<Reservation>,
}

impl OpenHash {
    fn parse(content: &TransactionValue, budget: &Budget) -> Result<Self, CommandError> {
        let mut reservation = None;
        let document =
            HashDocument::parse(content, &mut |bytes| reserve(&mut reservation, budget, bytes))?;

        let stored_bytes = content.bytes.len();
        if stored_bytes >= CACHED_BYTES_MIN {
            reserve(&mut reservation, budget, document.memory_bytes())?;
        }
        Ok(Self { document, stored_bytes, growth_bytes: 0, reservation })
    }

    pub(crate) const fn document(&self) -> &HashDocument {
        &self.document
    }

    pub(crate) const fn stored_bytes(&self) -> usize {
        self.stored_bytes
    }

    const fn is_worth_caching(&self) -> bool {
        self.stored_bytes >= CACHED_BYTES_MIN
    }

    /// Returns whether the view holds the hash as a JSON object.
    const fn is_stored_as_json(&self) -> bool {
        self.stored_bytes > 0
    }

    /// Returns whether the changes of the next command can stay in the cache. If so, this reserves
    /// memory for them and adds them to `growth_bytes`.
    fn try_defer_write(
        &mut self,
        view: &TransactionView,
        budget: &Budget,
        growth: HashGrowth,
    ) -> bool {
        if !self.is_worth_caching() || self.is_conversion_due(view) {
            return false;
        }

        let growth_bytes = self.growth_bytes + growth.added_bytes_max;
        if self.stored_bytes + growth_bytes > growth.value_bytes_max {
            return false;
        }

        let memory_bytes = self.document.memory_bytes() + growth.added_bytes_max;
        let is_reserved = reserve(&mut self.reservation, budget, memory_bytes).is_ok();
        if is_reserved {
            self.growth_bytes = growth_bytes;
        }
        is_reserved
    }

    /// Returns whether unwritten changes have made the hash large and given it many fields. Writing
    /// it now converts it to a paged hash, while one transaction can still do that.
    fn is_conversion_due(&self, view: &TransactionView) -> bool {
        // The size of the changed JSON is unknown, so the hash's memory estimates its growth.
        let estimated_bytes = self.stored_bytes + self.document.memory_bytes();
        let has_become_large =
            is_large(view, estimated_bytes) && !is_large(view, self.stored_bytes);
        has_become_large && self.document.len() >= DEFERRED_FIELDS_MAX
    }

    /// Writes the changes only if the key still exists, because setting a TTL in the past deletes
    /// the key without notifying the cache.
    fn write_if_present(
        &mut self,
        view: &mut TransactionView,
        key: &Key,
    ) -> Result<(), CommandError> {
        if self.document.is_changed() && view.contains(key, Permission::Write)? {
            self.write(view, key)
        } else {
            Ok(())
        }
    }

    /// Writes the changes to the view. If no fields remain, deletes the key.
    fn write(&mut self, view: &mut TransactionView, key: &Key) -> Result<(), CommandError> {
        if !self.document.is_changed() {
            return Ok(());
        }

        if self.document.len() == 0 {
            view.delete(key)?;
            self.stored_bytes = 0;
        } else {
            self.write_fields(view, key)?;
        }

        self.document.mark_written();
        self.growth_bytes = 0;
        Ok(())
    }

    /// Stores a hash that has fields. A large hash becomes a paged hash if that is possible.
    fn write_fields(&mut self, view: &mut TransactionView, key: &Key) -> Result<(), CommandError> {
        let json = self.document.to_json();
        let ttl = view.expiry_before_write(key)?.ttl();
        let length = json.len();

        // The closure could edit the paged hash, but all changes are already in `self.document`.
        if is_large(view, length) && self.write_paged(view, key, |_, _| Ok(()))?.is_some() {
            self.stored_bytes = 0;
            return Ok(());
        }

        view.put_edited_json(key, json, ttl)?;
        self.stored_bytes = length;
        Ok(())
    }

    /// Stores the hash as a paged hash, after applying `edit`. Returns `None` and changes nothing
    /// if it must stay a JSON object.
    pub(crate) fn write_paged<T>(
        &self,
        view: &mut TransactionView,
        key: &Key,
        edit: impl FnOnce(&mut Collection, &mut TransactionView) -> Result<T, CommandError>,
    ) -> Result<Option<T>, CommandError> {
        // The limit on fields applies only to a hash that was already large when it was stored. A
        // hash that has just become large is bounded by the limit on the arguments of a command.
        let was_stored_large = is_large(view, self.stored_bytes);
        let is_too_long = was_stored_large && self.document.len() > HASH_CONVERTED_FIELDS_MAX;
        if is_too_long
            || !view.can_afford(self.document.len(), self.stored_bytes)
            || !self.document.has_only_strings()
        {
            return Ok(None);
        }

        let ttl = view.expiry_before_write(key)?.ttl();
        let paged = Collection::empty(key.clone(), CollectionKind::Hash, ttl);
        match self.convert(view, paged, edit) {
            // The JSON object may still fit into the transaction.
            Err(CommandError::Rejected(error)) if exceeds_transaction_limits(&error) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Stores the hash as a collection, after `edit` has given some of its fields a TTL.
    pub(crate) fn write_with_field_ttls<T>(
        &self,
        view: &mut TransactionView,
        key: &Key,
        edit: impl FnOnce(&mut Collection, &mut TransactionView) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        if self.document.len() > HASH_CONVERTED_FIELDS_MAX {
            let text = format!(
                "ERR this hash is stored as one JSON object with more than \
                 {HASH_CONVERTED_FIELDS_MAX} fields, so they cannot get a TTL; split the hash"
            );
            return Err(CommandError::over_limit("fields of a converted hash", text));
        }
        if !self.document.has_only_strings() {
            return Err(NOT_ONLY_STRINGS);
        }

        let ttl = view.expiry_before_write(key)?.ttl();
        self.convert(view, Collection::empty_with_field_ttls(key.clone(), ttl), edit)
    }

    /// Copies the fields into an empty collection, applies `edit` and saves it. Changes nothing if
    /// any step fails.
    fn convert<T>(
        &self,
        view: &mut TransactionView,
        mut collection: Collection,
        edit: impl FnOnce(&mut Collection, &mut TransactionView) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        view.atomically(|view| {
            for [field, value] in self.document.pairs() {
                collection.append_field(view, &field.bytes(), &value.bytes())?;
            }

            let result = edit(&mut collection, view)?;
            collection.save(view)?;
            Ok(result)
        })
    }
}

/// Returns whether a key holds a hash that is a collection. Commands use such a hash without the
/// cache.
pub(crate) fn is_collection(view: &mut TransactionView, key: &Key) -> Result<bool, CommandError> {
    let content = view.get(key, Projection::Full)?;
    let kind = content.and_then(|content| CollectionKind::of(content.media_type.as_ref()));
    Ok(kind == Some(CollectionKind::Hash))
}

/// Returns whether a hash of this size should be paged.
pub(crate) const fn is_large(view: &TransactionView, bytes: usize) -> bool {
    let limit = view.collections().hash_document_bytes_max;
    limit > 0 && bytes > limit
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

const fn exceeds_transaction_limits(error: &ViewError) -> bool {
    match error {
        ViewError::Service(error) => error.is_too_large_to_read(),
        error => matches!(error, ViewError::TooManyKeys | ViewError::TooManyBytes(_)),
    }
}
