//! The transaction that handles one due reminder, by removing expired fields from its hash. A
//! *reminder* is a hidden entry that names a hash and a time at which some of its fields may have
//! expired.
//!
//! The *head* is the entry under the hash's key. It records the time of the hash's reminder, and no
//! field has an earlier deadline. A *rank* is the position of a field within the hash.

use kvstore_types::{CollectionKind, Key};

use super::{collection::Collection, reminder_state::ReminderState, reminders::write_reminder};
use crate::{TransactionView, ViewError, limits::RECLAIMED_FIELDS_MAX};

/// The work that has been done for one reminder.
#[derive(Default)]
pub(super) struct Reclaimed {
    pub(super) fields: u64,
    /// Whether expired fields remain.
    pub(super) is_incomplete: bool,
}

/// Removes some expired fields of a hash, and replaces its reminder once none remains.
pub(super) fn reclaim(
    view: &mut TransactionView,
    key: &Key,
    reminder: &Key,
) -> Result<Reclaimed, ViewError> {
    let mut hash = match Collection::open(view, key.clone(), CollectionKind::Hash) {
        Ok(hash) if hash.uses_field_ttls() => hash,
        Ok(_) | Err(ViewError::WrongType) => {
            // The key has been deleted or replaced, or the hash no longer uses field TTLs.
            view.delete_part(reminder)?;
            return Ok(Reclaimed::default());
        }
        Err(error) => return Err(error),
    };

    // If every field has expired, deleting the head leaves the rest to the garbage collector.
    let expired = hash.ranks_to_reclaim(view)?;
    let expired_count = expired.end - expired.start;
    if expired_count == hash.len() {
        view.delete_part(reminder)?;
        view.delete(key)?;
        return Ok(Reclaimed { fields: expired_count, is_incomplete: false });
    }

    let fields = expired_count.min(RECLAIMED_FIELDS_MAX);
    let is_incomplete = fields < expired_count;
    if fields > 0 {
        hash.edit(view, expired.start..expired.start + fields, None)?;
    }
    if is_incomplete {
        // The reminder stays, so the next pass finds the hash again. `save` could add a second
        // reminder.
        hash.write_head(view)?;
        return Ok(Reclaimed { fields, is_incomplete });
    }

    view.delete_part(reminder)?;
    schedule_next_reminder(view, hash)?;
    Ok(Reclaimed { fields, is_incomplete })
}

/// Saves a hash that has no expired fields, and gives it the reminder that it needs from now on.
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

    // `pending` returns the reminder time in the head if that time is far enough in the future.
    // Commands rely on that time, and write no reminder for later deadlines. A reminder must
    // therefore exist for that time, even if no field expires then.
    let next = hash.head.reminder.pending(view.now()).unwrap_or(earliest);
    write_reminder(view, &hash.key, next)?;
    hash.save(view)
}
