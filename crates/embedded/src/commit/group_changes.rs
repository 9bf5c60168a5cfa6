//! Collects the changes of a commit group into one `CommitRecord`, and indexes them so that each
//! batch can see the changes of the earlier batches. `evaluate_group.rs` decides what each batch
//! changes.

use foldhash::HashMap;
use kvstore_storage::Position;
use kvstore_types::{
    Change, Header, IdempotencyKey, IdempotencyRecord, Key, Mutation, Revision, Timestamp,
    next_stamp,
};

use crate::{
    engine::WriteProposal,
    log::{
        applied_state::AppliedState,
        commit_record::{
            CommitRecord, IdempotencyChange, KeyChange, NewState, PreviousEntry, idempotency_bytes,
            is_out_of_line,
        },
    },
};

pub(super) struct GroupChanges<'a> {
    pub(super) record: CommitRecord,
    /// For each key, the index of its latest change in `record.keys`.
    change_indexes: HashMap<&'a Key, usize>,
    idempotency_records: HashMap<&'a IdempotencyKey, IdempotencyRecord>,
}

impl<'a> GroupChanges<'a> {
    /// Starts a group that follows `state` and has room for the changes of `item_count` items.
    pub(super) fn new(state: &impl AppliedState, item_count: usize) -> Self {
        let position = state.position();
        let idempotency_bytes = state.idempotency_bytes();
        let mut changes = Self {
            record: CommitRecord { position, idempotency_bytes, ..CommitRecord::default() },
            change_indexes: HashMap::default(),
            idempotency_records: HashMap::default(),
        };

        changes.change_indexes.reserve(item_count);
        changes.record.keys.reserve(item_count);
        changes
    }

    /// Returns the position that the next batch gets if it changes anything.
    pub(super) fn next_position(&self, proposed_stamp: Timestamp) -> Position {
        let last = self.record.position;
        Position { revision: last.revision.next(), stamp: next_stamp(last.stamp, proposed_stamp) }
    }

    /// Adds the changes of the batch with this revision.
    pub(super) fn add_changes(&mut self, changes: Vec<Change<'a>>, revision: Revision) {
        for Change { item, before, after } in changes {
            let after = match after {
                Some((header, value)) => NewState::Put(header, value),
                None => NewState::Deleted(revision),
            };
            self.add_key_change(&item.key, before, after);
        }
    }

    /// Removes the expired entries whose keys a batch deletes. Evaluation treats these keys as
    /// missing and changes nothing, so the entries would reappear if the clock moved back.
    pub(super) fn remove_expired_deleted_keys(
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

    #[inline]
    fn add_key_change(&mut self, key: &'a Key, before: Option<Header>, after: NewState) {
        let before = before.map(previous_entry);
        self.change_indexes.insert(key, self.record.keys.len());
        self.record.keys.push(KeyChange { key: key.clone(), before, after });
    }

    pub(super) fn add_idempotency_record(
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

    /// Returns the new state of a key if the group has changed it.
    pub(super) fn new_state(&self, key: &Key) -> Option<&NewState> {
        let index = self.change_indexes.get(key)?;
        Some(&self.record.keys.get(*index)?.after)
    }

    /// Returns the record of an idempotency key if the group has stored one.
    pub(super) fn idempotency_record(&self, key: &IdempotencyKey) -> Option<&IdempotencyRecord> {
        self.idempotency_records.get(key)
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
