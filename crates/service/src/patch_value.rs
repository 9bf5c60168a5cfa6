//! Change a part of an entry: one write, which is computed where writes are ordered.

use std::sync::Arc;

use kvstore_types::{
    Condition, Edit, Entry, Expiry, Header, IdempotencyKey, Item, Key, Kind, Mutation, Patch,
    RequestHash, Unfit, UnfitItem, WriteBatch,
};

use crate::{Permission, ServiceError, Session, service::BatchWriteOutcome};

/// A patch of a key.
#[derive(Debug, Clone)]
pub struct PatchValue {
    pub key: Key,
    /// What happens to the value.
    pub edit: Edit,
    /// What happens to the expiry.
    pub expiry: Expiry,
    /// What must hold for the patch.
    pub condition: Option<Condition>,
    /// The key under which a repeat is recognised, and the hash of the request.
    pub idempotency: Option<(IdempotencyKey, RequestHash)>,
}

/// What became of a patch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PatchOutcome {
    Stored {
        /// The entry as it is now. A repeat has no value, but that of an increment.
        entry: Entry,
        /// Whether the key was absent before.
        created: bool,
        /// Whether this is the answer to an earlier request again.
        replayed: bool,
    },
    /// The key is absent, and there is nothing to change.
    NotFound,
    /// The value is not one that the patch fits.
    PatchConflict(Unfit),
    /// The condition did not hold; the entry as it is, if the key is there.
    ConditionFailed(Option<Header>),
}

impl Session<'_> {
    /// Changes a part of an entry.
    ///
    /// # Errors
    /// The new value is over the limit, the idempotency key does not fit, or the store failed.
    pub async fn patch_value(&self, patch: PatchValue) -> Result<PatchOutcome, ServiceError> {
        let PatchValue { key, edit, expiry, condition, idempotency } = patch;
        self.caller.check_key(Permission::Write, &key)?;
        self.check_channel(&key)?;
        if edit.increment().is_some() {
            // Its answer is what was stored.
            self.caller.check_key(Permission::Read, &key)?;
        }
        let mutation =
            Mutation::Patch(Patch { edit, expiry, value_bytes_max: self.limits().value_bytes_max });
        let (request, hash) = idempotency.unzip();
        let mut batch = WriteBatch::one(Item { key: key.clone(), mutation, condition }, request);
        if let Some(hash) = hash {
            batch = batch.for_request(hash);
        }
        match self.write(&Arc::new(batch)).await? {
            BatchWriteOutcome::Applied(mut applied) => {
                let stored = applied
                    .items
                    .first()
                    .and_then(|item| item.header.map(|header| (item.kind, header)));
                let (kind, header) = stored.ok_or_else(ServiceError::unexpected_outcome)?;
                let entry = self.redact(Entry::with_optional_value(
                    key,
                    header,
                    applied.values.pop().map(|(_, value)| value),
                ));
                Ok(PatchOutcome::Stored {
                    entry,
                    created: kind == Kind::Created,
                    replayed: applied.replayed,
                })
            }
            BatchWriteOutcome::ConditionFailed(failed) => {
                Ok(PatchOutcome::ConditionFailed(failed.first().and_then(|failed| failed.current)))
            }
            BatchWriteOutcome::PatchConflict(conflicts) => {
                match conflicts.first().ok_or_else(ServiceError::unexpected_outcome)? {
                    UnfitItem { reason: Unfit::Absent, .. } => Ok(PatchOutcome::NotFound),
                    UnfitItem { reason: Unfit::TooLarge { bytes }, .. } => {
                        self.check_value(*bytes, None).and(Err(ServiceError::unexpected_outcome()))
                    }
                    UnfitItem { reason, .. } => Ok(PatchOutcome::PatchConflict(*reason)),
                }
            }
            BatchWriteOutcome::Unchanged => Err(ServiceError::unexpected_outcome()),
        }
    }
}
