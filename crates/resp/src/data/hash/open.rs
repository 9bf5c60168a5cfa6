//! A parsed hash with changes that may not have been written to the transaction's *view* yet. The
//! view holds the transaction's reads and its uncommitted writes. `hash_cache.rs` keeps these
//! hashes between commands.

use kvstore_service::{
    Budget, Permission, RejectionReason, Reservation, TransactionValue, TransactionView,
};
use kvstore_types::Key;

use crate::{data::hash::document::RedisHash, error::CommandError, limits::DEFERRED_FIELDS_MAX};

/// Smaller hashes are parsed and written by each command, which is cheaper than caching them.
const CACHED_BYTES_MIN: usize = 512;

/// A hash that was taken out of the cache for one command.
#[derive(Default)]
pub(crate) struct OpenHash {
    pub(crate) hash: RedisHash,
    /// The length of the JSON object in the view, or 0 if the key is missing or holds a collection.
    pub(crate) stored_bytes: usize,
    /// An upper bound on the number of bytes that the unwritten changes add to `stored_bytes`.
    growth_bytes: usize,
    reservation: Option<Reservation>,
}

/// The number of bytes that a command can add to a stored hash, and the limit on its size.
#[derive(Clone, Copy)]
pub(crate) struct HashGrowth {
    pub(crate) added_bytes_max: usize,
    pub(crate) value_bytes_max: usize,
}

impl OpenHash {
    pub(crate) fn parse(content: &TransactionValue, budget: &Budget) -> Result<Self, CommandError> {
        let mut reservation = None;
        let hash =
            RedisHash::parse(content, &mut |bytes| reserve(&mut reservation, budget, bytes))?;

        let stored_bytes = content.bytes.len();
        if stored_bytes >= CACHED_BYTES_MIN {
            reserve(&mut reservation, budget, hash.memory_bytes())?;
        }
        Ok(Self { hash, stored_bytes, growth_bytes: 0, reservation })
    }

    pub(super) const fn is_worth_caching(&self) -> bool {
        self.stored_bytes >= CACHED_BYTES_MIN
    }

    /// Returns whether the view holds the hash as a JSON object.
    pub(super) const fn is_stored_as_json(&self) -> bool {
        self.stored_bytes > 0
    }

    /// Returns whether the changes of the next command can stay in the cache. If so, this reserves
    /// memory for them and adds them to `growth_bytes`.
    pub(super) fn try_defer_write(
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

        let memory_bytes = self.hash.memory_bytes() + growth.added_bytes_max;
        let is_reserved = reserve(&mut self.reservation, budget, memory_bytes).is_ok();
        if is_reserved {
            self.growth_bytes = growth_bytes;
        }
        is_reserved
    }

    /// Returns whether unwritten changes have made the hash large and given it many fields. Writing
    /// it now spreads it over several entries (*pages*), while one transaction can still do that.
    fn is_conversion_due(&self, view: &TransactionView) -> bool {
        // The size of the changed JSON is unknown, so the hash's memory estimates its growth.
        let estimated_bytes = self.stored_bytes + self.hash.memory_bytes();
        let has_become_large =
            is_large(view, estimated_bytes) && !is_large(view, self.stored_bytes);
        has_become_large && self.hash.len() >= DEFERRED_FIELDS_MAX
    }

    /// Writes the changes only if the key still exists, because setting a TTL in the past deletes
    /// the key without notifying the cache.
    pub(super) fn write_if_present(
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
    pub(super) fn write(
        &mut self,
        view: &mut TransactionView,
        key: &Key,
    ) -> Result<(), CommandError> {
        if !self.hash.is_changed {
            return Ok(());
        }

        if self.hash.len() == 0 {
            view.delete(key)?;
            self.stored_bytes = 0;
        } else {
            self.write_fields(view, key)?;
        }

        self.hash.is_changed = false;
        self.growth_bytes = 0;
        Ok(())
    }

    /// Stores a hash that has fields. A large hash becomes a paged hash if that is possible.
    fn write_fields(&mut self, view: &mut TransactionView, key: &Key) -> Result<(), CommandError> {
        let json = self.hash.to_json();
        let ttl = view.expiry_before_write(key)?.ttl();
        let length = json.len();

        // The closure could edit the paged hash, but all changes are already in `self.hash`.
        if is_large(view, length) && self.write_paged(view, key, |_, _| Ok(()))?.is_some() {
            self.stored_bytes = 0;
            return Ok(());
        }

        view.put_edited_json(key, json, ttl)?;
        self.stored_bytes = length;
        Ok(())
    }
}

/// Returns whether a hash of this size should be *paged*, which spreads it over several entries.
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
