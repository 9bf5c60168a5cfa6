//! `evaluate`: the one function that decides what a batch does. Every backend and every replica calls it, so it reads nothing but
//! its arguments.

use crate::{
    Applied, FailedCondition, Header, IdempotencyRecord, Item, ItemOutcome, Key, Kind, Mutation,
    Outcome, RequestHash, Revision, Timestamp, UnfitItem, Value, WriteBatch,
};

/// A change to one key, to be made as part of an applied batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change<'a> {
    /// The item that it comes from.
    pub item: &'a Item,
    /// What was stored under the key, also if it had expired: its index entries and its value must go.
    pub before: Option<Header>,
    /// The new state; `None` for a delete.
    pub after: Option<(Header, Value)>,
}

/// What evaluating a batch came to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Evaluation<'a> {
    /// What the caller is told.
    pub outcome: Outcome,
    /// What must be stored under keys. There is none unless the outcome is a first `Applied`, and even then a record may be all.
    pub changes: Vec<Change<'a>>,
    /// The record to keep for the batch's idempotency key.
    pub record: Option<IdempotencyRecord>,
}

impl Evaluation<'_> {
    const fn without_changes(outcome: Outcome) -> Self {
        Self { outcome, changes: Vec::new(), record: None }
    }
}

/// The stamp of a batch: the time at which it was proposed, but always later than the stamp before it.
#[must_use]
pub fn next_stamp(last: Timestamp, proposed: Timestamp) -> Timestamp {
    proposed.max(last.next())
}

/// Decides a batch.
///
/// `current` holds, for each item in its order, the header stored under its key (expired ones too); `record` what is stored under
/// the batch's idempotency key; `revision` and `stamp` are what the batch gets if it is applied. `value` gives the value that is stored
/// under a key. It is asked for patches of live entries alone, once no condition refuses the batch.
///
/// # Errors
/// `value` gave one.
pub fn evaluate<'a, E>(
    batch: &'a WriteBatch,
    current: &[Option<Header>],
    value: impl Fn(&Key) -> Result<Value, E>,
    record: Option<&IdempotencyRecord>,
    revision: Revision,
    stamp: Timestamp,
) -> Result<Evaluation<'a>, E> {
    debug_assert_eq!(batch.items().len(), current.len(), "a header for each item");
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
                        rejected_patches.push(UnfitItem { index, reason });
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
        return Ok(Evaluation::without_changes(Outcome::Unfit(rejected_patches)));
    }
    // Under an idempotency key its answer is remembered, so that a repeat does not meet what others have done since.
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
