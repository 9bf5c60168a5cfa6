//! Put one value.

use std::sync::Arc;

use kvstore_types::{
    Condition, Entry, Expiry, Header, IdempotencyKey, Item, Key, Kind, Mutation, Value, WriteBatch,
};

use crate::{Permission, ServiceError, Session, service::BatchWriteOutcome};

/// A put.
#[derive(Debug, Clone)]
pub struct PutValue {
    pub key: Key,
    pub value: Value,
    pub expiry: Expiry,
    /// What must hold for the put.
    pub condition: Option<Condition>,
    /// The key under which a repeat is recognised.
    pub idempotency_key: Option<IdempotencyKey>,
}

/// What became of a put.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PutOutcome {
    Stored {
        /// The entry as it is now.
        entry: Entry,
        /// Whether the key was absent before.
        created: bool,
        /// Whether this is the answer to an earlier request again.
        replayed: bool,
    },
    /// The condition did not hold; the entry as it is, if the key is there.
    ConditionFailed(Option<Header>),
}

impl Session<'_> {
    /// Stores a value under a key.
    ///
    /// # Errors
    /// The value is over the limit, the idempotency key does not fit, or the store failed.
    pub async fn put_value(&self, put: PutValue) -> Result<PutOutcome, ServiceError> {
        self.caller.check_key(Permission::Write, &put.key)?;
        self.check_channel(&put.key)?;
        self.check_value(put.value.len(), None)?;
        let mutation = Mutation::put(put.value.clone(), put.expiry);
        let item = Item { key: put.key.clone(), mutation, condition: put.condition };
        let batch = Arc::new(WriteBatch::one(item, put.idempotency_key));
        match self.write(&batch).await? {
            BatchWriteOutcome::Applied(applied) => {
                let stored = applied
                    .items
                    .first()
                    .and_then(|item| item.header.map(|header| (item.kind, header)));
                let (kind, header) = stored.ok_or_else(ServiceError::unexpected_outcome)?;
                let entry = self.redact(Entry::new(put.key, header, put.value));
                Ok(PutOutcome::Stored {
                    entry,
                    created: kind == Kind::Created,
                    replayed: applied.replayed,
                })
            }
            BatchWriteOutcome::ConditionFailed(failed) => {
                Ok(PutOutcome::ConditionFailed(failed.first().and_then(|failed| failed.current)))
            }
            BatchWriteOutcome::Unchanged | BatchWriteOutcome::PatchConflict(_) => {
                Err(ServiceError::unexpected_outcome())
            }
        }
    }
}
