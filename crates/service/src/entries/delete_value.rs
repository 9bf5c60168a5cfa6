//! Deletes one key.

use std::sync::Arc;

use kvstore_storage::SpaceClass;
use kvstore_structures::{Permission, ServiceError};
use kvstore_types::{
    Applied, Condition, Header, IdempotencyKey, Item, Key, Kind, Mutation, WriteBatch,
};

use crate::{Session, scheduler::writes::BatchWriteOutcome};

/// A request to delete one key.
#[derive(Debug, Clone)]
pub struct DeleteValue {
    pub key: Key,
    /// The condition that must be met for the delete to be applied.
    pub condition: Option<Condition>,
    /// Identifies retries of this request.
    pub idempotency_key: Option<IdempotencyKey>,
}

/// The outcome of a delete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeleteOutcome {
    /// The key existed and was deleted.
    Deleted {
        /// Whether this is a replay of an earlier request's result.
        replayed: bool,
    },
    NotFound {
        /// Whether this is a replay of an earlier request's result.
        replayed: bool,
    },
    /// The condition failed. Contains the key's current header if it exists.
    ConditionFailed(Option<Header>),
}

impl Session<'_> {
    /// Deletes a key.
    ///
    /// # Errors
    /// Fails if the idempotency key was used for a different request, or if the store fails.
    pub async fn delete_value(&self, delete: DeleteValue) -> Result<DeleteOutcome, ServiceError> {
        self.caller.check_key(Permission::Write, &delete.key)?;

        let item =
            Item { key: delete.key, mutation: Mutation::Delete, condition: delete.condition };
        let batch = Arc::new(WriteBatch::one(item, delete.idempotency_key));

        Ok(match self.write_request(&batch, SpaceClass::Removal).await? {
            BatchWriteOutcome::Applied(Applied { items, replayed, .. }) => {
                let existed = items.iter().any(|item| item.kind == Kind::Deleted);
                if existed {
                    DeleteOutcome::Deleted { replayed }
                } else {
                    DeleteOutcome::NotFound { replayed }
                }
            }
            BatchWriteOutcome::Unchanged => DeleteOutcome::NotFound { replayed: false },
            BatchWriteOutcome::PatchConflict(_) => return Err(ServiceError::unexpected_outcome()),
            BatchWriteOutcome::ConditionFailed(failed) => {
                DeleteOutcome::ConditionFailed(failed.first().and_then(|failed| failed.current))
            }
        })
    }
}
