//! Defines `evaluate`, which determines the effect of a write batch. Every backend and every
//! replica calls it, so its result must depend only on its arguments.

use crate::{
    Applied, FailedCondition, FailedPatch, Header, IdempotencyRecord, Item, ItemOutcome, Key, Kind,
    Mutation, Outcome, RequestHash, Revision, Timestamp, Value, WriteBatch,
};

/// A change to one key that must be stored when a batch is applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change<'a> {
    /// The batch item that caused the change.
    pub item: &'a Item,
    /// The header previously stored under the key. It is set even if the entry had expired, because
    /// the old index entries and the old value must still be removed.
    pub before: Option<Header>,
    /// The new header and value, or `None` for a delete.
    pub after: Option<(Header, Value)>,
}

/// The result of evaluating a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Evaluation<'a> {
    /// The outcome to return to the caller.
    pub outcome: Outcome,
    /// The changes to store. This is empty unless the outcome is `Applied` and not a replay. Even
    /// then it can be empty, if only an idempotency record must be stored.
    pub changes: Vec<Change<'a>>,
    /// The record to store under the batch's idempotency key.
    pub record: Option<IdempotencyRecord>,
}

impl Evaluation<'_> {
    const fn without_changes(outcome: Outcome) -> Self {
        Self { outcome, changes: Vec::new(), record: None }
    }
}

/// Returns the timestamp for a batch. This is the time at which the batch was proposed, raised if
/// necessary to be later than the previous batch's timestamp.
#[must_use]
pub fn next_stamp(last: Timestamp, proposed: Timestamp) -> Timestamp {
    proposed.max(last.next())
}

/// Determines the outcome of a batch and the changes to store.
///
/// - `current` contains the stored header for each item's key, in item order, including the headers
///   of expired entries.
/// - `value` loads the value stored under a key. It is called only for patches of live entries, and
///   only after all conditions have passed.
/// - `record` is the record stored under the batch's idempotency key, if any.
/// - `revision` and `stamp` are assigned to the batch if it is applied.
///
/// # Errors
/// Returns any error from `value`.
pub fn evaluate<'a, E>(
    batch: &'a WriteBatch,
    current: &[Option<Header>],
    value: impl Fn(&Key) -> Result<Value, E>,
    record: Option<&IdempotencyRecord>,
    revision: Revision,
    stamp: Timestamp,
) -> Result<Evaluation<'a>, E> {
    assert_eq!(batch.items().len(), current.len(), "there must be one header for each item");

    if let (Some((_, hash)), Some(record)) = (batch.idempotency(), record)
        && record.is_live(stamp)
    {
        return Ok(Evaluation::without_changes(outcome_of_retry(batch, hash, record)));
    }

    let failed = failed_conditions(batch, current, stamp);
    if !failed.is_empty() {
        return Ok(Evaluation::without_changes(Outcome::ConditionFailed(failed)));
    }

    let mut effects = Effects::new(current.len(), revision, stamp);
    for (index, (item, stored)) in batch.items().iter().zip(current).enumerate() {
        effects.is_recreated = batch.recreated().binary_search(&index).is_ok();
        effects.add(index, item, stored, &value)?;
    }
    Ok(effects.into_evaluation(batch))
}

/// The effects of the items that have been evaluated so far.
struct Effects<'a> {
    applied: Applied,
    changes: Vec<Change<'a>>,
    rejected_patches: Vec<FailedPatch>,
    /// Whether the current item follows a delete of its key.
    is_recreated: bool,
}

impl<'a> Effects<'a> {
    #[inline]
    fn new(item_count: usize, revision: Revision, stamp: Timestamp) -> Self {
        let items = Vec::with_capacity(item_count);
        Self {
            applied: Applied { revision, stamp, items, values: Vec::new(), replayed: false },
            changes: Vec::with_capacity(item_count),
            rejected_patches: Vec::new(),
            is_recreated: false,
        }
    }

    /// Evaluates the item at `index`, whose condition has passed.
    #[inline]
    fn add<E>(
        &mut self,
        index: usize,
        item: &'a Item,
        stored: &Option<Header>,
        load_value: impl Fn(&Key) -> Result<Value, E>,
    ) -> Result<(), E> {
        let stamp = self.applied.stamp;
        let live = live_header(stored, stamp);

        match &item.mutation {
            Mutation::Put { value, ttl } => {
                self.store(item, stored, value.clone(), ttl.map(|ttl| ttl.expires_at(stamp)));
            }
            Mutation::Update { value } => {
                self.store(item, stored, value.clone(), live.and_then(|header| header.expires_at));
            }
            Mutation::Patch(patch) => {
                let old_value = if live.is_some() { Some(load_value(&item.key)?) } else { None };
                match patch.apply(old_value) {
                    Ok(value) => {
                        self.applied.values.push((index, value.clone()));
                        self.store(item, stored, value, patch.expires_at(stamp, live.as_ref()));
                    }
                    Err(reason) => self.rejected_patches.push(FailedPatch { index, reason }),
                }
            }
            Mutation::Delete => {
                if live.is_some() {
                    self.report(Kind::Deleted, None);
                    self.changes.push(Change { item, before: *stored, after: None });
                } else {
                    self.report(Kind::Missing, None);
                }
            }
            Mutation::Check => self.report(Kind::Checked, None),
        }
        Ok(())
    }

    /// Records that an item creates or updates its entry.
    #[inline]
    fn store(
        &mut self,
        item: &'a Item,
        stored: &Option<Header>,
        value: Value,
        expires_at: Option<Timestamp>,
    ) {
        let Applied { revision, stamp, .. } = self.applied;
        let live = live_header(stored, stamp);
        let original = if self.is_recreated { None } else { live };
        let header = Header {
            version: live.map_or(1, |header| header.version + 1),
            revision,
            created_at: original.map_or(stamp, |header| header.created_at),
            updated_at: stamp,
            expires_at,
            value_len: value.len() as u64,
        };

        self.report(if live.is_some() { Kind::Updated } else { Kind::Created }, Some(header));
        self.changes.push(Change { item, before: *stored, after: Some((header, value)) });
    }

    #[inline]
    fn report(&mut self, kind: Kind, header: Option<Header>) {
        self.applied.items.push(ItemOutcome { kind, header });
    }

    #[inline]
    fn into_evaluation(self, batch: &WriteBatch) -> Evaluation<'a> {
        let Self { applied, changes, rejected_patches, .. } = self;
        if !rejected_patches.is_empty() {
            return Evaluation::without_changes(Outcome::PatchFailed(rejected_patches));
        }

        // A batch with an idempotency key is recorded even if it changes nothing, so that a retry
        // is not evaluated against data that other clients have written since.
        if changes.is_empty() && batch.idempotency().is_none() {
            return Evaluation::without_changes(Outcome::Unchanged);
        }

        let record =
            batch.idempotency().map(|(_, hash)| IdempotencyRecord::of(*hash, batch, &applied));
        Evaluation { outcome: Outcome::Applied(applied), changes, record }
    }
}

/// Returns the outcome of a batch whose idempotency key already has a live record.
fn outcome_of_retry(batch: &WriteBatch, hash: &RequestHash, record: &IdempotencyRecord) -> Outcome {
    if record.hash == *hash {
        Outcome::Applied(record.replay(batch))
    } else {
        Outcome::IdempotencyMismatch
    }
}

/// Returns the stored header, unless the entry has expired by the time `stamp`.
fn live_header(stored: &Option<Header>, stamp: Timestamp) -> Option<Header> {
    stored.filter(|header| header.is_live(stamp))
}

fn failed_conditions(
    batch: &WriteBatch,
    current: &[Option<Header>],
    stamp: Timestamp,
) -> Vec<FailedCondition> {
    let mut failed = Vec::new();
    for (index, (item, stored)) in batch.items().iter().zip(current).enumerate() {
        let live = live_header(stored, stamp);
        if item.condition.is_some_and(|condition| !condition.holds(live.as_ref())) {
            failed.push(FailedCondition { index, current: live });
        }
    }
    failed
}

#[cfg(test)]
mod patch_tests;
#[cfg(test)]
mod tests;
