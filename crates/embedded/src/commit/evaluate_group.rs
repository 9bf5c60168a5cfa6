//! Evaluates a commit group. Each batch sees the stored state plus the changes of earlier batches
//! in the group. The resulting changes are committed atomically.
//!
//! Evaluation writes nothing. It returns one outcome per batch and one `CommitRecord` with all
//! changes. A key's *header* is its metadata, such as its revision and expiry. A header or a value
//! comes from the first of these sources that has it:
//!
//! 1. The changes of earlier batches in the group.
//! 2. The data that was *prefetched* before the batch was queued, unless the key has changed since.
//! 3. The stored state, which may need a disk read.

use foldhash::HashMap;
use kvstore_storage::{EngineError, Position};
use kvstore_types::{
    Change, Evaluation, Header, IdempotencyKey, IdempotencyRecord, Key, Mutation, Outcome,
    Revision, Timestamp, Value, evaluate, next_stamp,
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
        let position = state.position();
        let idempotency_bytes = state.idempotency_bytes();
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
        let idempotency_key = proposal.batch.idempotency().map(|(key, _)| key);
        let current_record = match idempotency_key {
            Some(key) => self.idempotency_record(key)?,
            None => None,
        };

        let position = self.next_position(proposed_stamp);
        self.decided_at = position.stamp;
        let Evaluation { outcome, changes, record: new_record } = evaluate(
            &proposal.batch,
            &current_headers,
            |key| self.value(proposal, key),
            current_record.as_ref(),
            position.revision,
            position.stamp,
        )?;

        let has_succeeded = matches!(outcome, Outcome::Unchanged | Outcome::Applied(_));
        if has_succeeded {
            self.reclaim_deleted(proposal, &current_headers, position.stamp);
        }
        if changes.is_empty() && new_record.is_none() {
            return Ok(outcome);
        }

        self.add_changes(changes, position.revision);
        if let Some(key) = idempotency_key
            && let Some(new_record) = new_record
        {
            self.add_idempotency_record(key, new_record, current_record.as_ref());
        }
        self.record.position = position;
        Ok(outcome)
    }

    /// Returns the position that the next batch gets if it changes anything.
    fn next_position(&self, proposed_stamp: Timestamp) -> Position {
        let last = self.record.position;
        Position { revision: last.revision.next(), stamp: next_stamp(last.stamp, proposed_stamp) }
    }

    /// Adds the changes of the batch with this revision.
    fn add_changes(&mut self, changes: Vec<Change<'a>>, revision: Revision) {
        for Change { item, before, after } in changes {
            let after = match after {
                Some((header, value)) => NewState::Put(header, value),
                None => NewState::Deleted(revision),
            };
            self.add_key_change(&item.key, before, after);
        }
    }

    #[inline]
    fn add_key_change(&mut self, key: &'a Key, before: Option<Header>, after: NewState) {
        let before = before.map(previous_entry);
        self.change_indexes.insert(key, self.record.keys.len());
        self.record.keys.push(KeyChange { key: key.clone(), before, after });
    }

    fn add_idempotency_record(
        &mut self,
        key: &'a IdempotencyKey,
        record: IdempotencyRecord,
        replaced: Option<&IdempotencyRecord>,
    ) {
        let total_bytes = self.record.idempotency_bytes + stored_bytes(key, &record);
        let freed_bytes = replaced.map_or(0, |replaced| stored_bytes(key, replaced));
        self.record.idempotency_bytes = total_bytes.saturating_sub(freed_bytes);

        self.record.idempotency_changes.push(IdempotencyChange::Inserted {
            key: key.clone(),
            record: record.clone(),
            replaced: replaced.map(|replaced| replaced.stamp),
        });
        self.idempotency_records.insert(key, record);
    }

    /// Removes the expired entries whose keys a batch deletes. Evaluation treats these keys as
    /// missing and changes nothing, so the entries would reappear if the clock moved back.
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
                // A point-in-time restore selects records by their timestamps. A restore to a time
                // before the expiry must keep the entry, so the record must not be dated earlier.
                self.record.position.stamp = self.record.position.stamp.max(expires_at);
                self.add_key_change(&item.key, *header, NewState::Expired);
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
            .map(|(index, item)| self.current_header(proposal, index, &item.key, &recent))
            .collect()
    }

    /// Returns the current header of `key`, which belongs to the batch's item at `index`.
    #[inline]
    fn current_header(
        &self,
        proposal: &WriteProposal,
        index: usize,
        key: &Key,
        recent: &RecentChanges,
    ) -> Result<Option<Header>, EngineError> {
        match self.changed(key) {
            Some(NewState::Put(header, _)) => return Ok(Some(*header)),
            Some(NewState::Deleted(_) | NewState::Expired) => return Ok(None),
            None => {}
        }

        if let Some(prefetched) = self.prefetched(proposal, key, recent)
            && let Some(header) = prefetched.headers.get(index)
        {
            return Ok(*header);
        }

        // A key that changed after the prefetch is usually still in memory.
        self.state.header(key)
    }

    /// Returns the current value of a key, including the group's changes so far.
    fn value(&self, proposal: &WriteProposal, key: &Key) -> Result<Value, EngineError> {
        if let Some(NewState::Put(_, value)) = self.changed(key) {
            return Ok(value.clone());
        }

        let prefetched = self.prefetched(proposal, key, &self.state.recent_changes());
        match prefetched.and_then(|prefetched| prefetched.values.get(key)) {
            Some(value) => Ok(value.clone()),
            None => self.state.value(key),
        }
    }

    /// Returns the current record of an idempotency key, including the group's changes so far.
    fn idempotency_record(
        &self,
        key: &IdempotencyKey,
    ) -> Result<Option<IdempotencyRecord>, EngineError> {
        match self.idempotency_records.get(key) {
            Some(record) => Ok(Some(record.clone())),
            None => self.state.idempotency_record(key),
        }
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
        let prefetched = proposal.headers.as_ref()?;

        // Prefetched data is invalid if the store's contents have since been replaced.
        let is_valid = prefetched.generation == self.state.generation()
            && recent.unchanged_since(key, prefetched.as_of);
        is_valid.then_some(prefetched)
    }
}

pub(crate) fn previous_entry(header: Header) -> PreviousEntry {
    PreviousEntry {
        revision: header.revision,
        expires_at: header.expires_at,
        is_out_of_line: is_out_of_line(header.value_len),
    }
}

/// Returns the size with which an idempotency record counts toward the total.
fn stored_bytes(key: &IdempotencyKey, record: &IdempotencyRecord) -> u64 {
    u64::from(idempotency_bytes(key.as_str(), record.encode().len()))
}
