//! Puts, patches, deletes and checks of many keys, all or nothing.

use std::sync::Arc;

use kvstore_types::{
    Applied, Entry, FailedCondition, Item, ItemOutcome, Key, Kind, Mutation, Revision, Unfit,
    UnfitItem, Value, WriteBatch,
};

use crate::{Right, ServiceError, Session, service::Written};

/// What became of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchAnswer {
    /// All items took effect.
    Done {
        /// The batch's revision; `None` where it changed nothing.
        revision: Option<Revision>,
        /// What became of each item, in their order.
        items: Vec<BatchItem>,
        /// Whether this is the answer to an earlier request again.
        replayed: bool,
    },
    /// Conditions that did not hold; nothing was changed.
    ConditionFailed(Vec<FailedCondition>),
    /// Patches that do not fit what is stored; nothing was changed.
    Unfit(Vec<UnfitItem>),
}

/// What became of an item.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchItem {
    /// The value is stored; the entry as it is now. Of a patch a repeat has no value, but that of an increment.
    Stored(Entry),
    /// The key is absent now.
    Deleted {
        key: Key,
        /// Whether it was there before.
        was_there: bool,
    },
    /// The key's condition held.
    Checked(Key),
}

impl Session<'_> {
    /// Stores, deletes and checks many keys, all or nothing.
    ///
    /// # Errors
    /// A value is over the limit, the idempotency key does not fit, or the store failed.
    pub async fn batch(&self, batch: WriteBatch) -> Result<BatchAnswer, ServiceError> {
        for (index, item) in batch.items().iter().enumerate() {
            self.check_item(index, item)?;
            if !matches!(item.mutation, Mutation::Delete | Mutation::Check) {
                self.check_channel(&item.key)?;
            }
        }
        self.write_checked(batch).await
    }

    /// Checks the caller's permissions for an item, and the size of its value.
    pub(crate) fn check_item(&self, index: usize, item: &Item) -> Result<(), ServiceError> {
        self.caller.check_key(Right::Write, &item.key)?;
        match &item.mutation {
            Mutation::Patch(patch) if patch.edit.increment().is_some() => {
                self.caller.check_key(Right::Read, &item.key)
            }
            Mutation::Put { value, .. } | Mutation::Update { value } => {
                self.check_value(value.len(), Some(index))
            }
            _ => Ok(()),
        }
    }

    /// Writes a batch whose items have been checked.
    pub(crate) async fn write_checked(
        &self,
        batch: WriteBatch,
    ) -> Result<BatchAnswer, ServiceError> {
        let batch = Arc::new(batch);
        Ok(match self.write(&batch).await? {
            Written::Applied(Applied { revision, items, values, replayed, .. }) => {
                let mut patched = values.into_iter().peekable();
                let outcomes = batch.items().iter().zip(&items).enumerate();
                let items = outcomes.map(|(index, (item, outcome))| {
                    let value =
                        patched.next_if(|(patched, _)| *patched == index).map(|(_, value)| value);
                    match done(item, outcome, value) {
                        BatchItem::Stored(entry) => BatchItem::Stored(self.shown(entry)),
                        other => other,
                    }
                });
                BatchAnswer::Done { revision: Some(revision), items: items.collect(), replayed }
            }
            Written::Unchanged => {
                let nothing = ItemOutcome { kind: Kind::Missing, header: None };
                let items = batch.items().iter().map(|item| done(item, &nothing, None)).collect();
                BatchAnswer::Done { revision: None, items, replayed: false }
            }
            Written::ConditionFailed(failed) => BatchAnswer::ConditionFailed(failed),
            Written::Unfit(unfit) => {
                for UnfitItem { index, reason } in &unfit {
                    if let Unfit::TooLarge { bytes } = reason {
                        self.check_value(*bytes, Some(*index))?;
                    }
                }
                BatchAnswer::Unfit(unfit)
            }
        })
    }
}

fn done(item: &Item, outcome: &ItemOutcome, patched: Option<Value>) -> BatchItem {
    let key = item.key.clone();
    match (&item.mutation, outcome.header) {
        (Mutation::Put { value, .. } | Mutation::Update { value }, Some(header)) => {
            BatchItem::Stored(Entry::new(key, header, value.clone()))
        }
        (Mutation::Patch(_), Some(header)) => {
            BatchItem::Stored(Entry::with_optional_value(key, header, patched))
        }
        (Mutation::Check, _) => BatchItem::Checked(key),
        _ => BatchItem::Deleted { key, was_there: outcome.kind == Kind::Deleted },
    }
}
