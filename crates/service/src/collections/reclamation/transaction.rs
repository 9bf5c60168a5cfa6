//! The transaction that handles one reminder, by removing expired fields from its hash. A
//! *reminder* is a hidden entry that names a hash and a time at which some of its fields may have
//! expired.
//!
//! The *head* is the entry under the hash's key. It records the time of the hash's reminder, and no
//! field has an earlier deadline. A *rank* is the position of a field within the hash.

use kvstore_types::{CollectionKind, Key};

use crate::{
    TransactionView, ViewError,
    collections::{
        collection::Collection, field_ttls::expiry::rank_count, head::reminder_state::ReminderState,
    },
};

/// The handling of one reminder.
pub(in crate::collections) struct Reclaim {
    pub(in crate::collections) reminder: Key,
    pub(in crate::collections) hash_key: Key,
    /// Whether the reminder is in the skipped time, so that no further pass will list it.
    pub(in crate::collections) is_skipped: bool,
    /// Whether a key that appears to be missing could return if the clock moves back.
    pub(in crate::collections) may_be_hidden: bool,
    /// The most fields to remove from a paged hash that stays.
    pub(in crate::collections) fields_max: u64,
}

/// The work that has been done for one reminder.
#[derive(Default)]
pub(in crate::collections) struct Reclaimed {
    pub(in crate::collections) fields: u64,
    /// Whether fields remain that could be deleted.
    pub(in crate::collections) is_incomplete: bool,
}

impl Reclaim {
    /// Removes some expired fields of the hash, and replaces the reminder once none remains.
    pub(in crate::collections) fn run(
        &self,
        view: &mut TransactionView,
    ) -> Result<Reclaimed, ViewError> {
        let Some(mut hash) = self.open_hash(view)? else { return Ok(Reclaimed::default()) };

        // If every field has expired, deleting the head leaves the rest to the garbage collector.
        let deletable = hash.deletable_ranks(view, view.confirmed_time())?;
        let deletable_count = rank_count(&deletable);
        if deletable_count == hash.len() {
            view.delete_part(&self.reminder)?;
            view.delete(&self.hash_key)?;
            return Ok(Reclaimed { fields: deletable_count, is_incomplete: false });
        }

        // The later range is removed first, so that the earlier one keeps its ranks.
        let fields_max = if hash.head.paged().is_some() { self.fields_max } else { hash.len() };
        let mut fields = 0;
        for ranks in deletable.into_iter().rev() {
            let count = (ranks.end - ranks.start).min(fields_max - fields);
            if count > 0 {
                hash.edit(view, ranks.start..ranks.start + count, None)?;
                fields += count;
            }
        }

        let is_incomplete = fields < deletable_count;
        if is_incomplete {
            self.save_for_next_pass(view, &hash)?;
        } else {
            view.delete_part(&self.reminder)?;
            schedule_next_reminder(view, hash)?;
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
        if self.is_skipped
            && let Some(earliest) = hash.earliest_deadline(view)?
        {
            hash.write_reminders(view, &self.hash_key, earliest)?;
        }
        hash.write_head(view)
    }
}

/// Saves a hash that has no fields to delete, and gives it the reminders that it needs from now on.
fn schedule_next_reminder(
    view: &mut TransactionView,
    mut hash: Collection,
) -> Result<(), ViewError> {
    let Some(earliest) = hash.earliest_deadline(view)? else {
        // `Missing` makes `save` look for a deadline. It finds none, and returns the hash to the
        // form that it had without field TTLs.
        hash.head.reminder = ReminderState::Missing;
        hash.is_changed = true;
        return hash.save(view);
    };

    // Commands rely on the reminder time in the head while it is in the future, and write no
    // reminder for later deadlines. A reminder must therefore exist for that time, even if no field
    // expires then. A skipped time is in the future again if the clock moves back.
    let next = match hash.head.reminder {
        ReminderState::Written(time) if view.confirmed_time().is_skipped(time.as_timestamp()) => {
            time
        }
        state => state.pending(view.now()).unwrap_or(earliest),
    };
    hash.write_reminders(view, &hash.key, next)?;
    hash.save(view)
}
