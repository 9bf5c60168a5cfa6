//! Delete one key.

use std::sync::Arc;

use kvstore_types::{
    Applied, Condition, Header, IdempotencyKey, Item, Key, Kind, Mutation, WriteBatch,
};

use crate::{Permission, ServiceError, Session, service::BatchWriteOutcome};

/// A delete.
#[derive(Debug, Clone)]
pub struct DeleteValue {
    pub key: Key,
    /// What must hold for the delete.
    pub condition: Option<Condition>,
    /// The key under which a repeat is recognised.
    pub idempotency_key: Option<IdempotencyKey>,
}

/// What became of a delete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeleteOutcome {
    /// The key was there and is absent now.
    Deleted {
        /// Whether this is the answer to an earlier request again.
        replayed: bool,
    },
    NotFound {
        /// Whether this is the answer to an earlier request again.
        replayed: bool,
    },
    /// The condition did not hold; the entry as it is, if the key is there.
    ConditionFailed(Option<Header>),
}

impl Session<'_> {
    /// Deletes a key.
    ///
    /// # Errors
    /// The idempotency key does not fit, or the store failed.
    pub async fn delete_value(&self, delete: DeleteValue) -> Result<DeleteOutcome, ServiceError> {
        self.caller.check_key(Permission::Write, &delete.key)?;
        let item =
            Item { key: delete.key, mutation: Mutation::Delete, condition: delete.condition };
        let batch = Arc::new(WriteBatch::one(item, delete.idempotency_key));
        Ok(match self.write(&batch).await? {
            BatchWriteOutcome::Applied(Applied { items, replayed, .. })
                if items.iter().any(|item| item.kind == Kind::Deleted) =>
            {
                DeleteOutcome::Deleted { replayed }
            }
            BatchWriteOutcome::Applied(Applied { replayed, .. }) => {
                DeleteOutcome::NotFound { replayed }
            }
            BatchWriteOutcome::Unchanged => DeleteOutcome::NotFound { replayed: false },
            BatchWriteOutcome::PatchConflict(_) => return Err(ServiceError::unexpected_outcome()),
            BatchWriteOutcome::ConditionFailed(failed) => {
                DeleteOutcome::ConditionFailed(failed.first().and_then(|failed| failed.current))
            }
        })
    }
}
