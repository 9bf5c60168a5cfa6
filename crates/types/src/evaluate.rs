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
        return Ok(Evaluation::without_changes(
            if record.hash == *hash
                || record.hash == RequestHash::without_media_types(batch.items())
            {
                Outcome::Applied(record.replay(batch))
            } else {
                Outcome::IdempotencyMismatch
            },
        ));
    }

    let failed = failed_conditions(batch, current, stamp);
    if !failed.is_empty() {
        return Ok(Evaluation::without_changes(Outcome::ConditionFailed(failed)));
    }
    let (mut items, mut changes) =
        (Vec::with_capacity(current.len()), Vec::with_capacity(current.len()));
    let (mut values, mut rejected_patches) = (Vec::new(), Vec::new());
    for (index, (item, stored)) in batch.items().iter().zip(current).enumerate() {
        let before = live_header(stored, stamp);
        let (value, expires_at) = match &item.mutation {
            Mutation::Put { value, ttl } => (value.clone(), ttl.map(|ttl| ttl.expires_at(stamp))),
            Mutation::Update { value } => {
                (value.clone(), before.and_then(|header| header.expires_at))
            }
            Mutation::Patch(patch) => {
                match patch.apply(before.map(|_| value(&item.key)).transpose()?) {
                    Ok(value) => {
                        values.push((index, value.clone()));
                        (value, patch.expires_at(stamp, before.as_ref()))
                    }
                    Err(reason) => {
                        rejected_patches.push(FailedPatch { index, reason });
                        continue;
                    }
                }
            }
            Mutation::Delete if before.is_some() => {
                items.push(ItemOutcome { kind: Kind::Deleted, header: None });
                changes.push(Change { item, before: *stored, after: None });
                continue;
            }
            Mutation::Delete | Mutation::Check => {
                let kind =
                    if item.mutation == Mutation::Check { Kind::Checked } else { Kind::Missing };
                items.push(ItemOutcome { kind, header: None });
                continue;
            }
        };
        let header = Header {
            version: before.map_or(1, |header| header.version + 1),
            revision,
            created_at: before.map_or(stamp, |header| header.created_at),
            updated_at: stamp,
            expires_at,
            value_len: value.len() as u64,
        };
        items.push(ItemOutcome {
            kind: if before.is_some() { Kind::Updated } else { Kind::Created },
            header: Some(header),
        });
        changes.push(Change { item, before: *stored, after: Some((header, value)) });
    }
    if !rejected_patches.is_empty() {
        return Ok(Evaluation::without_changes(Outcome::PatchFailed(rejected_patches)));
    }
    // A batch with an idempotency key is recorded even if it changes nothing, so that a retry is
    // not evaluated against data that other clients have written since.
    if changes.is_empty() && batch.idempotency().is_none() {
        return Ok(Evaluation::without_changes(Outcome::Unchanged));
    }
    let applied = Applied { revision, stamp, items, values, replayed: false };
    let record = batch.idempotency().map(|(_, hash)| IdempotencyRecord::of(*hash, batch, &applied));
    Ok(Evaluation { outcome: Outcome::Applied(applied), changes, record })
}

fn live_header(stored: &Option<Header>, stamp: Timestamp) -> Option<Header> {
    stored.filter(|header| header.is_live(stamp))
}

fn failed_conditions(
    batch: &WriteBatch,
    current: &[Option<Header>],
    stamp: Timestamp,
) -> Vec<FailedCondition> {
    let items = batch.items().iter().zip(current).enumerate();
    items
        .filter_map(|(index, (item, stored))| {
            let current = live_header(stored, stamp);
            item.condition
                .is_some_and(|condition| !condition.holds(current.as_ref()))
                .then_some(FailedCondition { index, current })
        })
        .collect()
}

#[cfg(test)]
mod patch_tests;
#[cfg(test)]
mod tests;
