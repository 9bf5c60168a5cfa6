//! Patches an entry. The store computes the new value at the point where it orders writes, so a
//! patch is a single atomic write.

use std::sync::Arc;

use kvstore_structures::{Permission, ServiceError};
use kvstore_types::{
    Condition, Edit, Entry, Expiry, FailedPatch, Header, IdempotencyKey, Item, Key, Mutation,
    Patch, PatchError, RequestHash, WriteBatch,
};

use crate::{
    Session, WriteSource, admission::writer_markers::stored_keys, entries::put_value::StoredItem,
    scheduler::writes::BatchWriteOutcome,
};

/// A request to patch one key.
#[derive(Debug, Clone)]
pub struct PatchValue {
    pub key: Key,
    /// The change to the value.
    pub edit: Edit,
    /// The change to the expiry.
    pub expiry: Expiry,
    /// The condition that must be met for the patch to be applied.
    pub condition: Option<Condition>,
    /// The idempotency key that identifies retries, and the hash of the request.
    pub idempotency: Option<(IdempotencyKey, RequestHash)>,
}

/// The outcome of a patch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PatchOutcome {
    Stored {
        /// The entry after the patch. A replay has no value unless the patch was an increment.
        entry: Entry,
        /// Whether the patch created the key.
        created: bool,
        /// Whether this is a replay of an earlier request's result.
        replayed: bool,
    },
    /// The key does not exist, and this kind of patch cannot create it.
    NotFound,
    /// The patch cannot be applied to the stored value.
    PatchConflict(PatchError),
    /// The condition failed. Contains the key's current header if it exists.
    ConditionFailed(Option<Header>),
}

impl Session<'_> {
    /// Patches an entry.
    ///
    /// # Errors
    /// Fails if the new value exceeds the limit, the idempotency key was used for a different
    /// request, or the store fails.
    pub async fn patch_value(&self, patch: PatchValue) -> Result<PatchOutcome, ServiceError> {
        let PatchValue { key, edit, expiry, condition, idempotency } = patch;
        self.check_patch(&key, &edit)?;

        let value_bytes_max = self.limits().value_bytes_max;
        let mutation = Mutation::Patch(Patch { edit, expiry, value_bytes_max });
        let item = Item { key: key.clone(), mutation, condition };
        let batch = single_item_batch(item, idempotency);
        self.record_rest_write(stored_keys(&batch)).await?;
        let batch = Arc::new(self.silenced(batch, WriteSource::Application)?);

        match self.write_request(&batch, self.caller.space_class(&batch)).await? {
            BatchWriteOutcome::Applied(mut applied) => {
                let StoredItem { header, created } = StoredItem::of(&applied)?;
                let value = applied.values.pop().map(|(_, value)| value);
                // A caller who may not read the key gets the entry without its value.
                let entry = self.redact(Entry::with_optional_value(key, header, value));
                Ok(PatchOutcome::Stored { entry, created, replayed: applied.replayed })
            }
            BatchWriteOutcome::ConditionFailed(failed) => {
                Ok(PatchOutcome::ConditionFailed(failed.first().and_then(|failed| failed.current)))
            }
            BatchWriteOutcome::PatchConflict(conflicts) => self.failed_patch_outcome(&conflicts),
            BatchWriteOutcome::Unchanged => Err(ServiceError::unexpected_outcome()),
        }
    }

    /// Checks the caller's permissions for a patch.
    fn check_patch(&self, key: &Key, edit: &Edit) -> Result<(), ServiceError> {
        self.caller.check_key(Permission::Write, key)?;
        if !edit.keeps_value() {
            self.check_channel(key)?;
        }
        if edit.increment().is_some() {
            // The result of an increment reveals the stored value.
            self.caller.check_key(Permission::Read, key)?;
        }
        Ok(())
    }

    fn failed_patch_outcome(
        &self,
        conflicts: &[FailedPatch],
    ) -> Result<PatchOutcome, ServiceError> {
        let conflict = conflicts.first().ok_or_else(ServiceError::unexpected_outcome)?;
        match conflict.reason {
            PatchError::Absent => Ok(PatchOutcome::NotFound),
            PatchError::TooLarge { bytes } => {
                // Report the same error as for a put of that size.
                self.check_value_size(bytes, None)?;
                Err(ServiceError::unexpected_outcome())
            }
            reason => Ok(PatchOutcome::PatchConflict(reason)),
        }
    }
}

fn single_item_batch(item: Item, idempotency: Option<(IdempotencyKey, RequestHash)>) -> WriteBatch {
    match idempotency {
        Some((key, hash)) => WriteBatch::one(item, Some(key)).for_request(hash),
        None => WriteBatch::one(item, None),
    }
}
