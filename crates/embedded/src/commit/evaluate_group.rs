//! Evaluates a commit group. Each batch sees the stored state plus the changes of earlier batches
//! in the group. The resulting changes are committed atomically.

use foldhash::HashMap;
use kvstore_storage::{EngineError, Position};
use kvstore_types::{
    Change, Evaluation, Header, IdempotencyKey, IdempotencyRecord, Key, Mutation, Outcome,
    Timestamp, Value, evaluate, next_stamp,
};

use super::recent_changes::RecentChanges;
use crate::{
    engine::{PrefetchedHeaders, WriteProposal, applied_state::AppliedState},
    log::commit_record::{
        CommitRecord, IdempotencyChange, KeyChange, NewState, PreviousEntry, idempotency_bytes,
        is_out_of_line,
    },
};

type GroupOutcomes = Vec<Result<Outcome, EngineError>>;

pub(crate) struct GroupEvaluation {
    /// One outcome per batch, in the order of the batches.
    pub(crate) outcomes: GroupOutcomes,
    pub(crate) record: CommitRecord,
    /// The timestamp at which the last batch was evaluated.
    pub(crate) decided_at: Timestamp,
}

/// Evaluates the batches that `admit` accepts. Each other batch fails with its error.
pub(crate) fn evaluate_group<S: AppliedState>(
    state: &S,
    proposals: &[WriteProposal],
    proposed_stamp: Timestamp,
    mut admit: impl FnMut(&WriteProposal) -> Result<(), EngineError>,
) -> GroupEvaluation {
    let mut group = GroupBuilder::new(state);
    let items = proposals.iter().map(|proposal| proposal.batch.items().len()).sum();
    group.change_indexes.reserve(items);
    group.record.keys.reserve(items);

    let outcomes: GroupOutcomes = proposals
        .iter()
        .map(|proposal| admit(proposal).and_then(|()| group.add(proposal, proposed_stamp)))
        .collect();
    GroupEvaluation { outcomes, record: group.record, decided_at: group.decided_at }
}

/// A commit group that is being evaluated.
struct GroupBuilder<'a, S> {
    state: &'a S,
    record: CommitRecord,
    /// For each key, the index of its latest change in `record.keys`.
    change_indexes: HashMap<&'a Key, usize>,
    idempotency_records: HashMap<&'a IdempotencyKey, IdempotencyRecord>,
    decided_at: Timestamp,
}

impl<'a, S: AppliedState> GroupBuilder<'a, S> {
    fn new(state: &'a S) -> Self {
        let (position, idempotency_bytes) = (state.position(), state.idempotency_bytes());
        let record = CommitRecord { position, idempotency_bytes, ..CommitRecord::default() };

        Self {
            state,
            decided_at: position.stamp,
            record,
            change_indexes: HashMap::default(),
            idempotency_records: HashMap::default(),
        }
    }

    /// Evaluates a batch and adds its changes to the group. An error affects only this batch, and
    /// none of its changes are added.
    fn add(
        &mut self,
        proposal: &'a WriteProposal,
        proposed_stamp: Timestamp,
    ) -> Result<Outcome, EngineError> {
        let current_headers = self.current_headers(proposal)?;
        let key = proposal.batch.idempotency().map(|(key, _)| key);
        let before = match key {
            Some(key) => match self.idempotency_records.get(key) {
                Some(record) => Some(record.clone()),
                None => self.state.idempotency_record(key)?,
            },
            None => None,
        };
        let last = self.record.position;
        let position = Position {
            revision: last.revision.next(),
            stamp: next_stamp(last.stamp, proposed_stamp),
        };
        self.decided_at = position.stamp;
        let Evaluation { outcome, changes, record } = evaluate(
            &proposal.batch,
            &current_headers,
            |key| self.value(proposal, key),
            before.as_ref(),
            position.revision,
            position.stamp,
        )?;

        if matches!(outcome, Outcome::Unchanged | Outcome::Applied(_)) {
            self.reclaim_deleted(proposal, &current_headers, position.stamp);
        }
        if changes.is_empty() && record.is_none() {
            return Ok(outcome);
        }
        for Change { item, before, after } in changes {
            let before = before.map(previous_entry);
            self.change_indexes.insert(&item.key, self.record.keys.len());
            let after = after.map_or(NewState::Deleted(position.revision), |(header, value)| {
                NewState::Put(header, value)
            });
            self.record.keys.push(KeyChange { key: item.key.clone(), before, after });
        }
        if let (Some(key), Some(record)) = (key, record) {
            let bytes = |record: &IdempotencyRecord| {
                u64::from(idempotency_bytes(key.as_str(), record.encode().len()))
            };
            self.record.idempotency_bytes = (self.record.idempotency_bytes + bytes(&record))
                .saturating_sub(before.as_ref().map_or(0, bytes));
            let replaced_stamp = before.map(|before| before.stamp);
            self.record.idempotency_changes.push(IdempotencyChange::Inserted {
                key: key.clone(),
                record: record.clone(),
                replaced: replaced_stamp,
            });
            self.idempotency_records.insert(key, record);
        }
        self.record.position = position;
        Ok(outcome)
    }

    /// Reclaims the expired entries that a batch deletes. They could otherwise return if the clock
    /// moves back.
    fn reclaim_deleted(
        &mut self,
        proposal: &'a WriteProposal,
        headers: &[Option<Header>],
        now: Timestamp,
    ) {
        for (item, header) in proposal.batch.items().iter().zip(headers) {
            if matches!(item.mutation, Mutation::Delete)
                && let Some(expires_at) = header.and_then(|header| header.expires_at)
                && expires_at <= now
            {
                // A restore to a time before the expiry must not include this record.
                self.record.position.stamp = self.record.position.stamp.max(expires_at);
                self.change_indexes.insert(&item.key, self.record.keys.len());
                let before = header.map(previous_entry);
                self.record.keys.push(KeyChange {
                    key: item.key.clone(),
                    before,
                    after: NewState::Expired,
                });
            }
        }
    }

    /// Returns the current header of each item's key, including the group's changes so far.
    fn current_headers(
        &self,
        proposal: &'a WriteProposal,
    ) -> Result<Vec<Option<Header>>, EngineError> {
        let recent = self.state.recent_changes();
        let items = proposal.batch.items().iter().enumerate();
        items
            .map(|(index, item)| {
                if let Some(after) = self.changed(&item.key) {
                    return Ok(if let NewState::Put(header, _) = after {
                        Some(*header)
                    } else {
                        None
                    });
                }
                let prefetched = self
                    .prefetched(proposal, &item.key, &recent)
                    .and_then(|prefetched| prefetched.headers.get(index));
                // A key that changed after the prefetch is usually still in memory.
                prefetched.map_or_else(|| self.state.header(&item.key), |header| Ok(*header))
            })
            .collect()
    }

    /// Returns the current value of a key, including the group's changes so far.
    fn value(&self, proposal: &WriteProposal, key: &Key) -> Result<Value, EngineError> {
        if let Some(NewState::Put(_, value)) = self.changed(key) {
            return Ok(value.clone());
        }
        let prefetched = self
            .prefetched(proposal, key, &self.state.recent_changes())
            .and_then(|prefetched| prefetched.values.get(key));
        prefetched.map_or_else(|| self.state.value(key), |value| Ok(value.clone()))
    }

    /// Returns the new state of a key if the group has changed it.
    fn changed(&self, key: &Key) -> Option<&NewState> {
        self.change_indexes
            .get(key)
            .and_then(|index| self.record.keys.get(*index))
            .map(|change| &change.after)
    }

    /// Returns the data that was read before the batch was queued, if it is still valid for this
    /// key.
    fn prefetched<'b>(
        &self,
        proposal: &'b WriteProposal,
        key: &Key,
        recent: &RecentChanges,
    ) -> Option<&'b PrefetchedHeaders> {
        // Prefetched data is invalid if the store's contents have since been replaced.
        let is_valid = |prefetched: &&PrefetchedHeaders| {
            prefetched.generation == self.state.generation()
                && recent.unchanged_since(key, prefetched.as_of)
        };
        proposal.headers.as_ref().filter(is_valid)
    }
}

fn previous_entry(header: Header) -> PreviousEntry {
    PreviousEntry {
        revision: header.revision,
        expires_at: header.expires_at,
        is_out_of_line: is_out_of_line(header.value_len),
    }
}
