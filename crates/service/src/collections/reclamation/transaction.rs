//! The transaction that handles one reminder, by removing expired fields from its hash.

use kvstore_structures::{Collection, TransactionView, ViewError, rank_count};
use kvstore_types::{CollectionKind, Key};

/// The handling of one reminder.
pub(super) struct ReclaimTransaction {
    pub(super) reminder: Key,
    pub(super) hash_key: Key,
    /// Whether the reminder is in the skipped time, so that no further pass will list it.
    pub(super) is_skipped: bool,
    /// Whether a key that appears to be missing could return if the clock moves back.
    pub(super) may_be_hidden: bool,
    /// The most fields to remove from a paged hash that stays.
    pub(super) fields_max: u64,
}

/// The work that has been done for one reminder.
#[derive(Default)]
pub(super) struct Reclaimed {
    pub(super) fields: u64,
    /// Whether fields remain that could be deleted.
    pub(super) is_incomplete: bool,
}

impl ReclaimTransaction {
    /// Removes some expired fields of the hash, and replaces the reminder once none remains.
    pub(super) fn run(&self, view: &mut TransactionView) -> Result<Reclaimed, ViewError> {
        let Some(mut hash) = self.open_hash(view)? else { return Ok(Reclaimed::default()) };

        // If every field has expired, deleting the head leaves the rest to the garbage collector.
        let deletable = hash.expiry().deletable_ranks(view, view.confirmed_time())?;
        let deletable_count = rank_count(&deletable);
        if deletable_count == hash.len() {
            view.delete_part(&self.reminder)?;
            view.delete(&self.hash_key)?;
            return Ok(Reclaimed { fields: deletable_count, is_incomplete: false });
        }

        // The later range is removed first, so that the earlier one keeps its ranks.
        let fields_max =
            if hash.elements().paged_head().is_some() { self.fields_max } else { hash.len() };
        let mut fields = 0;
        for ranks in deletable.into_iter().rev() {
            let count = (ranks.end - ranks.start).min(fields_max - fields);
            if count > 0 {
                hash.remove_expired(view, ranks.start..ranks.start + count)?;
                fields += count;
            }
        }

        let is_incomplete = fields < deletable_count;
        if is_incomplete {
            self.save_for_next_pass(view, &hash)?;
        } else {
            view.delete_part(&self.reminder)?;
            hash.renew_reminder(view)?;
            hash.save(view)?;
        }
        Ok(Reclaimed { fields, is_incomplete })
    }

    /// Returns the hash if it still uses field TTLs. Otherwise, its reminder is deleted, unless the
    /// hash may return.
    fn open_hash(&self, view: &mut TransactionView) -> Result<Option<Collection>, ViewError> {
        let is_missing = match Collection::open(view, self.hash_key.clone(), CollectionKind::Hash) {
            Ok(hash) if hash.uses_field_ttls() => return Ok(Some(hash)),
            Ok(hash) => !hash.exists(),
            Err(ViewError::WrongType) => false,
            Err(error) => return Err(error),
        };

        let may_return =
            is_missing && self.may_be_hidden && view.confirmed_time().skipped().is_some();
        if !may_return {
            view.delete_part(&self.reminder)?;
        }
        Ok(None)
    }

    /// Keeps the reminder, so that the next pass finds the hash again. `save` could add a second
    /// reminder in every pass.
    fn save_for_next_pass(
        &self,
        view: &mut TransactionView,
        hash: &Collection,
    ) -> Result<(), ViewError> {
        if self.is_skipped {
            hash.repeat_reminder(view)?;
        }
        hash.write_head(view)
    }
}
