//! Applies puts, patches, deletes and checks to multiple keys atomically.

use std::sync::Arc;

use kvstore_structures::{DeletionAudit, LongName, Permission, ServiceError, messages};
use kvstore_types::{
    Applied, Entry, FailedCondition, FailedPatch, Item, ItemOutcome, Key, Kind, Mutation,
    PatchError, Revision, Value, WriteBatch,
};

use crate::{
    Session,
    admission::writer_markers::{stored_keys, stores_value},
    limits::AUDITED_DELETES_MIN,
    scheduler::writes::BatchWriteOutcome,
};

/// The parts of a batch request that only imports and `kvstore undo` use.
#[derive(Debug, Default)]
pub struct BatchExtras {
    /// The original names of shortened keys that the batch stores.
    pub names: Vec<LongName>,
    pub source: WriteSource,
}

/// Where the values of a REST request come from. Only those of an application are new, so no others
/// are published as messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum WriteSource {
    #[default]
    Application,
    /// An undo, which also logs the keys that it replaces.
    Undo,
    Import,
    /// An import from Redis, whose keys count as those of a Redis client.
    RedisImport,
}

impl WriteSource {
    /// Returns whether an item publishes its value, if its key is under `pubsub:`.
    fn publishes(self, item: &Item) -> bool {
        self == Self::Application && stores_value(item)
    }

    /// Returns the hidden items that keep the batch's other keys from being published.
    #[must_use]
    pub fn silencing_items(self, batch: &WriteBatch) -> Vec<Item> {
        let written = batch
            .items()
            .iter()
            .filter(|item| !matches!(item.mutation, Mutation::Delete | Mutation::Check));
        messages::silencing_items(
            written.clone().filter(|item| !self.publishes(item)).map(|item| &item.key),
            written.filter(|item| self.publishes(item)).map(|item| &item.key),
        )
    }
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
    /// for its [`WriteSource::silencing_items`].
    ///
    /// # Errors
    /// Fails if a value exceeds the limit, the idempotency key was used for a different request, or
    /// the store fails.
    pub async fn batch(
        &self,
        mut batch: WriteBatch,
        extras: BatchExtras,
    ) -> Result<BatchOutcome, ServiceError> {
        self.check_batch(&batch, &extras)?;

        if extras.source != WriteSource::RedisImport {
            self.record_rest_write(stored_keys(&batch)).await?;
        }

        let requested_count = batch.items().len();
        if !extras.names.is_empty() {
            let records: Vec<_> = extras.names.iter().map(LongName::to_item).collect();
            batch = with_items_appended(&batch, &records)?;
        }
        let batch = self.silenced(batch, extras.source)?;

        let is_undo = extras.source == WriteSource::Undo;
        let audit = is_undo.then(|| DeletionAudit::of_undo(self.caller, self.client));
        let mut outcome = self.write_checked(batch, audit).await?;

        // The client must not see the outcomes of the hidden items.
        if let BatchOutcome::Committed { items, .. } = &mut outcome {
            items.truncate(requested_count);
        }
        Ok(outcome)
    }

    /// Checks the caller's permissions for an item, and the size of its value.
    pub(crate) fn check_item(&self, index: usize, item: &Item) -> Result<(), ServiceError> {
        self.caller.check_key(Permission::Write, &item.key)?;

        match &item.mutation {
            Mutation::Patch(patch) if patch.edit.increment().is_some() => {
                // The result of an increment reveals the stored value.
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
        match self.write_request(&batch, self.caller.space_class(&batch)).await? {
            BatchWriteOutcome::Applied(applied) => {
                self.log_audits(&batch, &applied, audit.as_ref());
                Ok(self.applied_outcome(&batch, applied))
            }
            BatchWriteOutcome::Unchanged => Ok(unchanged_outcome(&batch)),
            BatchWriteOutcome::ConditionFailed(failed) => Ok(BatchOutcome::ConditionFailed(failed)),
            BatchWriteOutcome::PatchConflict(conflicts) => {
                self.check_patched_sizes(&conflicts)?;
                Ok(BatchOutcome::PatchConflict(conflicts))
            }
        }
    }

    /// Checks each item, and the channel to which it would publish.
    fn check_batch(&self, batch: &WriteBatch, extras: &BatchExtras) -> Result<(), ServiceError> {
        for (index, item) in batch.items().iter().enumerate() {
            self.check_item(index, item)?;

            if extras.source.publishes(item) {
                self.check_channel(&item.key)?;
            }
        }
        Ok(())
    }

    /// Makes sure that a batch publishes no value that was stored before.
    pub(super) fn silenced(
        &self,
        batch: WriteBatch,
        source: WriteSource,
    ) -> Result<WriteBatch, ServiceError> {
        let notes = source.silencing_items(&batch);
        if notes.is_empty() || !self.has_change_feed() {
            return Ok(batch);
        }

        // A retry must have the same hash, even if the change feed has been turned on or off.
        let silenced = with_items_appended(&batch, &notes)?;
        Ok(match batch.idempotency() {
            Some((_, hash)) => silenced.for_request(*hash),
            None => silenced,
        })
    }

    /// Logs a commit as a bulk delete if it has deleted many keys, and then for the request's own
    /// `audit`.
    fn log_audits(&self, batch: &WriteBatch, applied: &Applied, audit: Option<&DeletionAudit>) {
        let deleted = applied.items.iter().filter(|item| item.kind == Kind::Deleted).count();
        if deleted >= AUDITED_DELETES_MIN {
            DeletionAudit::new(self.caller, self.client, "batch", None).log_commit(batch, applied);
        }

        if let Some(audit) = audit {
            audit.log_commit(batch, applied);
        }
    }

    /// Returns the result of each item, without the values that the caller may not read.
    fn applied_outcome(&self, batch: &WriteBatch, applied: Applied) -> BatchOutcome {
        let Applied { revision, items: outcomes, values, replayed, .. } = applied;
        // The store returns values only for patches, each with the index of its item.
        let mut patched_values = values.into_iter().peekable();

        let mut items = Vec::with_capacity(outcomes.len());
        for (index, (item, outcome)) in batch.items().iter().zip(&outcomes).enumerate() {
            let patched = patched_values.next_if(|(patched_index, _)| *patched_index == index);
            let value = patched.map(|(_, value)| value);
            items.push(match item_outcome(item, outcome, value) {
                BatchItemOutcome::Stored(entry) => BatchItemOutcome::Stored(self.redact(entry)),
                other => other,
            });
        }

        BatchOutcome::Committed { revision: Some(revision), items, replayed }
    }

    /// Reports a patch whose result is too large with the same error as a put of that size.
    fn check_patched_sizes(&self, conflicts: &[FailedPatch]) -> Result<(), ServiceError> {
        for FailedPatch { index, reason } in conflicts {
            if let PatchError::TooLarge { bytes } = reason {
                self.check_value_size(*bytes, Some(*index))?;
            }
        }
        Ok(())
    }
}

fn with_items_appended(batch: &WriteBatch, items: &[Item]) -> Result<WriteBatch, ServiceError> {
    let idempotency_key = batch.idempotency().map(|(key, _)| key.clone());
    WriteBatch::new([batch.items(), items].concat(), idempotency_key)
        .map_err(|_| ServiceError::unexpected_outcome())
}

/// Returns the outcome of a batch that has only checks and deletes of missing keys.
fn unchanged_outcome(batch: &WriteBatch) -> BatchOutcome {
    let missing = ItemOutcome { kind: Kind::Missing, header: None };
    let items = batch.items().iter().map(|item| item_outcome(item, &missing, None)).collect();
    BatchOutcome::Committed { revision: None, items, replayed: false }
}

/// Builds the result of an item. `outcome` has a header if the item has stored a value.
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
