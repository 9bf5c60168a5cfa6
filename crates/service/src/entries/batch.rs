//! Applies puts, patches, deletes and checks to multiple keys atomically.

use std::sync::Arc;

use kvstore_types::{
    Applied, Entry, FailedCondition, FailedPatch, Item, ItemOutcome, Key, Kind, Mutation,
    PatchError, Revision, Value, WriteBatch,
};

use crate::{
    DeletionAudit, LongName, Permission, ServiceError, Session, change_feed::messages,
    limits::AUDITED_DELETES_MIN, service::BatchWriteOutcome,
};

/// The parts of a batch request that only imports and `kvstore undo` use.
#[derive(Debug, Default)]
pub struct BatchExtras {
    /// The original names of shortened keys that the batch stores.
    pub names: Vec<LongName>,
    /// An undo publishes no messages, and logs the keys that it replaces.
    pub is_undo: bool,
}

/// The outcome of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchOutcome {
    /// All items were applied.
    Committed {
        /// The batch's revision, or `None` if it changed nothing.
        revision: Option<Revision>,
        /// The result of each item, in request order.
        items: Vec<BatchItemOutcome>,
        /// Whether this is a replay of an earlier request's result.
        replayed: bool,
    },
    /// These conditions failed, so nothing was changed.
    ConditionFailed(Vec<FailedCondition>),
    /// These patches cannot be applied to the stored values, so nothing was changed.
    PatchConflict(Vec<FailedPatch>),
}

/// The result of one batch item.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchItemOutcome {
    /// The entry after the write. A replayed patch has no value unless it was an increment.
    Stored(Entry),
    /// The key no longer exists.
    Deleted {
        key: Key,
        /// Whether the key existed before the delete.
        existed: bool,
    },
    /// The key's condition was met.
    Checked(Key),
}

impl Session<'_> {
    /// Applies a batch atomically. The batch must have space for one more item for each name, and
    /// for another one if it is an undo.
    ///
    /// # Errors
    /// Fails if a value exceeds the limit, the idempotency key was used for a different request, or
    /// the store fails.
    pub async fn batch(
        &self,
        mut batch: WriteBatch,
        extras: BatchExtras,
    ) -> Result<BatchOutcome, ServiceError> {
        for (index, item) in batch.items().iter().enumerate() {
            self.check_item(index, item)?;
            if !extras.is_undo && !matches!(item.mutation, Mutation::Delete | Mutation::Check) {
                self.check_channel(&item.key)?;
            }
        }
        let count = batch.items().len();
        let mut hidden =
            Vec::from_iter(extras.names.iter().filter_map(|name| name.to_item(&*self.store)));
        if extras.is_undo && self.has_change_feed() {
            hidden.extend(
                batch.items().iter().find_map(|item| messages::silence_item_for(&item.key)),
            );
        }
        if !hidden.is_empty() {
            let idempotency_key = batch.idempotency().map(|(key, _)| key.clone());
            batch = WriteBatch::new([batch.items(), &hidden].concat(), idempotency_key)
                .map_err(|_| ServiceError::unexpected_outcome())?;
        }

        let audit = extras.is_undo.then(|| DeletionAudit::of_undo(self.caller, self.client));
        let mut outcome = self.write_checked(batch, audit).await?;
        if let BatchOutcome::Committed { items, .. } = &mut outcome {
            items.truncate(count);
        }
        Ok(outcome)
    }

    /// Checks the caller's permissions for an item, and the size of its value.
    pub(crate) fn check_item(&self, index: usize, item: &Item) -> Result<(), ServiceError> {
        self.caller.check_key(Permission::Write, &item.key)?;

        match &item.mutation {
            Mutation::Patch(patch) if patch.edit.increment().is_some() => {
                self.caller.check_key(Permission::Read, &item.key)
            }
            Mutation::Put { value, ttl } => {
                self.check_value(value, Some(index))?;
                self.check_ttl(*ttl, Some(index))
            }
            Mutation::Update { value } => self.check_value(value, Some(index)),
            _ => Ok(()),
        }
    }

    /// Writes a batch whose items have been checked.
    pub(crate) async fn write_checked(
        &self,
        batch: WriteBatch,
        audit: Option<DeletionAudit>,
    ) -> Result<BatchOutcome, ServiceError> {
        let batch = Arc::new(batch);
        Ok(match self.write_with_patches(&batch).await? {
            BatchWriteOutcome::Applied(applied) => {
                let deleted =
                    applied.items.iter().filter(|item| item.kind == Kind::Deleted).count();
                let deletion = (deleted >= AUDITED_DELETES_MIN)
                    .then(|| DeletionAudit::new(self.caller, self.client, "batch", None));
                for audit in deletion.iter().chain(&audit) {
                    audit.log_commit(&batch, &applied);
                }
                let Applied { revision, items, values, replayed, .. } = applied;
                let mut patched = values.into_iter().peekable();
                let outcomes = batch.items().iter().zip(&items).enumerate();
                let items = outcomes.map(|(index, (item, outcome))| {
                    let value =
                        patched.next_if(|(patched, _)| *patched == index).map(|(_, value)| value);
                    match item_outcome(item, outcome, value) {
                        BatchItemOutcome::Stored(entry) => {
                            BatchItemOutcome::Stored(self.redact(entry))
                        }
                        other => other,
                    }
                });
                let items = items.collect();
                BatchOutcome::Committed { revision: Some(revision), items, replayed }
            }
            BatchWriteOutcome::Unchanged => {
                let missing = ItemOutcome { kind: Kind::Missing, header: None };
                let items =
                    batch.items().iter().map(|item| item_outcome(item, &missing, None)).collect();
                BatchOutcome::Committed { revision: None, items, replayed: false }
            }
            BatchWriteOutcome::ConditionFailed(failed) => BatchOutcome::ConditionFailed(failed),
            BatchWriteOutcome::PatchConflict(conflicts) => {
                for FailedPatch { index, reason } in &conflicts {
                    if let PatchError::TooLarge { bytes } = reason {
                        self.check_value_size(*bytes, Some(*index))?;
                    }
                }
                BatchOutcome::PatchConflict(conflicts)
            }
        })
    }
}

fn item_outcome(item: &Item, outcome: &ItemOutcome, patched: Option<Value>) -> BatchItemOutcome {
    let key = item.key.clone();
    match (&item.mutation, outcome.header) {
        (Mutation::Put { value, .. } | Mutation::Update { value }, Some(header)) => {
            BatchItemOutcome::Stored(Entry::new(key, header, value.clone()))
        }
        (Mutation::Patch(_), Some(header)) => {
            BatchItemOutcome::Stored(Entry::with_optional_value(key, header, patched))
        }
        (Mutation::Check, _) => BatchItemOutcome::Checked(key),
        _ => BatchItemOutcome::Deleted { key, existed: outcome.kind == Kind::Deleted },
    }
}
