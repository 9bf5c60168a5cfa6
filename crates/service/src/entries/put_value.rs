//! Stores one value.

use std::sync::Arc;

use kvstore_structures::{Permission, ServiceError};
use kvstore_types::{
    Applied, Condition, Entry, Expiry, Header, IdempotencyKey, Item, Key, Kind, Mutation, Value,
    WriteBatch,
};

use crate::{Session, scheduler::writes::BatchWriteOutcome};

/// A request to store one value.
#[derive(Debug, Clone)]
pub struct PutValue {
    pub key: Key,
    pub value: Value,
    pub expiry: Expiry,
    /// The condition that must be met for the put to be applied.
    pub condition: Option<Condition>,
    /// Identifies retries of this request.
    pub idempotency_key: Option<IdempotencyKey>,
}

/// The outcome of a put.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PutOutcome {
    Stored {
        /// The entry after the write.
        entry: Entry,
        /// Whether the put created the key.
        created: bool,
        /// Whether this is a replay of an earlier request's result.
        replayed: bool,
    },
    /// The condition failed. Contains the key's current header if it exists.
    ConditionFailed(Option<Header>),
}

impl Session<'_> {
    /// Stores a value under a key.
    ///
    /// # Errors
    /// Fails if the value exceeds the limit, the idempotency key was used for a different request,
    /// or the store fails.
    pub async fn put_value(&self, put: PutValue) -> Result<PutOutcome, ServiceError> {
        self.check_put(&put)?;
        self.record_rest_write(std::iter::once(&put.key)).await?;

        let mutation = Mutation::put(put.value.clone(), put.expiry);
        let item = Item { key: put.key.clone(), mutation, condition: put.condition };
        let batch = Arc::new(WriteBatch::one(item, put.idempotency_key));
        let class = self.caller.space_class(&batch);

        match self.write_request(&batch, class).await? {
            BatchWriteOutcome::Applied(applied) => {
                let StoredItem { header, created } = StoredItem::of(&applied)?;
                let entry = self.redact(Entry::new(put.key, header, put.value));
                Ok(PutOutcome::Stored { entry, created, replayed: applied.replayed })
            }
            BatchWriteOutcome::ConditionFailed(failed) => {
                Ok(PutOutcome::ConditionFailed(failed.first().and_then(|failed| failed.current)))
            }
            BatchWriteOutcome::Unchanged | BatchWriteOutcome::PatchConflict(_) => {
                Err(ServiceError::unexpected_outcome())
            }
        }
    }

    /// Checks the caller's permissions, the value and the TTL.
    fn check_put(&self, put: &PutValue) -> Result<(), ServiceError> {
        self.caller.check_key(Permission::Write, &put.key)?;
        self.check_channel(&put.key)?;

        self.check_value(&put.value, None)?;
        if let Expiry::Set(ttl) = put.expiry {
            self.check_ttl(ttl, None)?;
        }
        Ok(())
    }
}

/// The result of a write that has stored one key.
pub(super) struct StoredItem {
    pub(super) header: Header,
    /// Whether the write created the key.
    pub(super) created: bool,
}

impl StoredItem {
    pub(super) fn of(applied: &Applied) -> Result<Self, ServiceError> {
        let item = applied.items.first().ok_or_else(ServiceError::unexpected_outcome)?;
        let header = item.header.ok_or_else(ServiceError::unexpected_outcome)?;
        Ok(Self { header, created: item.kind == Kind::Created })
    }
}
