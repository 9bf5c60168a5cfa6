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

use kvstore_storage::EngineError;
use kvstore_types::{
    Evaluation, Header, IdempotencyKey, IdempotencyRecord, Key, Outcome, Timestamp, Value, evaluate,
};

use super::group_changes::GroupChanges;
use crate::{
    engine::{PrefetchedHeaders, WriteProposal},
    log::{
        applied_state::AppliedState,
        commit_record::{CommitRecord, NewState},
        recent_changes::RecentChanges,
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
    let item_count = proposals.iter().map(|proposal| proposal.batch.items().len()).sum();
    let changes = GroupChanges::new(state, item_count);
    let mut group = GroupBuilder { state, decided_at: changes.record.position.stamp, changes };

    let outcomes: GroupOutcomes = proposals
        .iter()
        .map(|proposal| admit(proposal).and_then(|()| group.add(proposal, proposed_stamp)))
        .collect();
    GroupEvaluation { outcomes, record: group.changes.record, decided_at: group.decided_at }
}

/// A commit group that is being evaluated.
struct GroupBuilder<'a, S> {
    state: &'a S,
    changes: GroupChanges<'a>,
    decided_at: Timestamp,
}

impl<'a, S: AppliedState> GroupBuilder<'a, S> {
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

        let position = self.changes.next_position(proposed_stamp);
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
            self.changes.remove_expired_deleted_keys(proposal, &current_headers, position.stamp);
        }
        if changes.is_empty() && new_record.is_none() {
            return Ok(outcome);
        }

        self.changes.add_changes(changes, position.revision);
        if let Some(key) = idempotency_key
            && let Some(new_record) = new_record
        {
            self.changes.add_idempotency_record(key, new_record, current_record.as_ref());
        }
        self.changes.record.position = position;
        Ok(outcome)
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
        match self.changes.new_state(key) {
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
        if let Some(NewState::Put(_, value)) = self.changes.new_state(key) {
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
        match self.changes.idempotency_record(key) {
            Some(record) => Ok(Some(record.clone())),
            None => self.state.idempotency_record(key),
        }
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
