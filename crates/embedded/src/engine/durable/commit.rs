//! Commits a group of batches to the open database, in three steps:
//!
//! 1. Each batch is evaluated against the stored state plus the changes of the earlier batches in
//!    the group. This writes nothing, and yields one outcome per batch and one `CommitRecord`.
//! 2. The commit log makes that record durable with one sync.
//! 3. The log calls [`AppliedState::apply`], which makes all changes visible together, as dirty
//!    data in memory.
//!
//! Evaluation takes a key's header or value from the first of these sources that has it:
//!
//! - The changes of earlier batches in the group.
//! - The data that was prefetched before the batch was queued, unless the key has changed since.
//! - The stored state, which may need a disk read.

use foldhash::HashMap;
use kvstore_storage::{EngineError, Position, SpaceClass, deliberate_bug};
use kvstore_types::{
    Change, Evaluation, Header, IdempotencyKey, IdempotencyRecord, Key, Mutation, Outcome,
    Revision, Timestamp, Value, evaluate, next_stamp,
};
use parking_lot::MutexGuard;

use super::{DurableEngine, database::DatabaseGeneration, idempotency};
use crate::{
    engine::{PrefetchedHeaders, PreparedWrite, revisions::unused_revision},
    log::{
        applied_state::AppliedState,
        commit_record::{
            CommitRecord, IdempotencyChange, KeyChange, NewState, PreviousEntry, idempotency_bytes,
            is_out_of_line,
        },
        recent_changes::RecentChanges,
        wal::RecordId,
    },
    read_tier::ReadTier,
    tables::{StorageEngine, applied_tip::AppliedLogTip},
};

type GroupOutcomes = Vec<Result<Outcome, EngineError>>;

impl<T: StorageEngine> DurableEngine<T> {
    /// Commits a group under the write lock.
    pub(super) fn lock_and_commit(
        &self,
        group: &[PreparedWrite],
        proposed_stamp: Timestamp,
    ) -> Result<GroupOutcomes, EngineError> {
        let _writer = self.lock_writer();
        let database = self.database.load();

        match database.commit_group(group, proposed_stamp) {
            // Removing data must work on a full disk, so release the reserved space and try again.
            Err(EngineError::NoSpace(_)) if has_removal(group) => {
                database.disk.free_disk_space(database.storage());
                database.commit_group(group, proposed_stamp)
            }
            result => result,
        }
    }
}

impl<T: StorageEngine> DatabaseGeneration<T> {
    /// Evaluates and commits a group. The caller must hold the write lock.
    fn commit_group(
        &self,
        group: &[PreparedWrite],
        proposed_stamp: Timestamp,
    ) -> Result<GroupOutcomes, EngineError> {
        let proposed = self.proposed_position(proposed_stamp)?;

        // This is `None` if disk space need not be checked, for example because there is plenty.
        let mut space = self.space_budget(group);
        let GroupEvaluation { outcomes, mut record, decided_at } =
            evaluate_group(self, group, proposed, |prepared| {
                self.log.check_receipts(&prepared.batch)?;
                match &mut space {
                    Some(space) => space.admit(prepared),
                    None => Ok(()),
                }
            });

        self.add_receipts(&mut record, group, &outcomes);

        // A cluster also logs a group that changed nothing, because a rejection reveals the
        // leader's time to the client. A later read on another node must not use an earlier time.
        let logs_rejections = self.log.logs_rejections();
        if logs_rejections {
            record.position.stamp = record.position.stamp.max(decided_at);
        }

        if logs_rejections || !record.is_empty() {
            self.commit(record)?;
        }
        Ok(outcomes)
    }

    /// Returns the lowest position that the next batch may get.
    fn proposed_position(&self, stamp: Timestamp) -> Result<Position, EngineError> {
        let last = self.applied.position().revision;
        let revision = if self.awaits_first_write()? {
            unused_revision(last, stamp)
        } else {
            self.first_write.jump_after_start(last).unwrap_or(last.next())
        };
        Ok(Position { revision, stamp })
    }

    /// Adds the receipts of the batches that succeeded to the record of their group. A receipt
    /// identifies a request that another cluster node has forwarded.
    fn add_receipts(
        &self,
        record: &mut CommitRecord,
        group: &[PreparedWrite],
        outcomes: &[Result<Outcome, EngineError>],
    ) {
        for (PreparedWrite { batch, .. }, outcome) in group.iter().zip(outcomes) {
            // A batch without a net effect still has results, as when a pop cancels out a push.
            let Ok(outcome @ (Outcome::Applied(_) | Outcome::Unchanged)) = outcome else {
                continue;
            };
            if batch.receipts().is_empty() {
                continue;
            }
            if deliberate_bug::is_enabled("omits-unchanged-receipts")
                && *outcome == Outcome::Unchanged
            {
                continue;
            }

            self.log.add_receipts(record, batch, outcome);
        }
    }

    /// Makes a record durable and applies it. The caller must hold the write lock.
    pub(crate) fn commit(&self, record: CommitRecord) -> Result<(), EngineError> {
        // A write cannot be rejected once it is logged, because the next startup would replay it.
        // So if the storage engine may be unable to accept the write, check that before logging.
        self.disk.check_writable(self.storage())?;

        self.log.commit(record, self).map_err(|error| self.disk.record_if_disk_full(error))?;

        self.disk.maybe_purge_log(self.storage());
        Ok(())
    }

    /// Applies a logged record in memory, which makes it visible to readers and queues it for
    /// write-back.
    pub(crate) fn apply_logged(&self, id: RecordId, record: &CommitRecord) {
        let tip = AppliedLogTip {
            position: record.position,
            record: id,
            idempotency_bytes: record.idempotency_bytes,
        };

        let messages = self.log.message_storage();
        let cache_write = self.cached.cache().begin_write(id.number, record.keys.len());
        let _locked_queue = self.dirty.add_record(record, tip, |change| {
            cache_write.put(&change.key, change.stored_entry(messages))
        });

        // Publish the new position before the keys become visible, which happens when the two
        // guards are dropped. A reader that finds one of the keys then never sees an older
        // position.
        let before = self.applied.publish(tip, record);
        self.idempotency_eviction.note_applied(record, before.position.stamp);
        self.first_write.note_applied(record);
    }
}

impl<T: StorageEngine> AppliedState for DatabaseGeneration<T> {
    fn generation(&self) -> u64 {
        self.applied.generation()
    }

    fn position(&self) -> Position {
        self.applied.position()
    }

    fn idempotency_bytes(&self) -> u64 {
        self.applied.idempotency_bytes()
    }

    fn recent_changes(&self) -> MutexGuard<'_, RecentChanges> {
        self.applied.recent_changes()
    }

    fn header(&self, key: &Key) -> Result<Option<Header>, EngineError> {
        self.cached.stored_header(key, ReadTier::Disk)
    }

    fn value(&self, key: &Key) -> Result<Value, EngineError> {
        self.cached.stored_value(key)
    }

    fn idempotency_record(
        &self,
        key: &IdempotencyKey,
    ) -> Result<Option<IdempotencyRecord>, EngineError> {
        idempotency::find_record(&self.dirty, self.storage(), key)
    }

    fn apply(&self, id: RecordId, record: &CommitRecord) -> Result<(), EngineError> {
        self.disk.full_disk().record_success();
        self.apply_logged(id, record);

        // Data that cannot be written back yet is served from memory, up to the limit for dirty
        // data.
        self.dirty.write_back_later(&self.write_back_target()).map_err(|error| {
            EngineError::Write(format!("a write was logged but could not be applied: {error}"))
        })
    }
}

struct GroupEvaluation {
    /// One outcome per batch, in the order of the batches.
    outcomes: GroupOutcomes,
    record: CommitRecord,
    /// The timestamp at which the last batch was evaluated.
    decided_at: Timestamp,
}

/// Evaluates the batches that `admit` accepts. Each other batch fails with its error.
fn evaluate_group<S: AppliedState>(
    state: &S,
    writes: &[PreparedWrite],
    proposed: Position,
    mut admit: impl FnMut(&PreparedWrite) -> Result<(), EngineError>,
) -> GroupEvaluation {
    let item_count = writes.iter().map(|prepared| prepared.batch.items().len()).sum();
    let changes = GroupChanges::new(state, item_count);
    let mut group = GroupBuilder { state, decided_at: changes.record.position.stamp, changes };

    let outcomes: GroupOutcomes = writes
        .iter()
        .map(|prepared| admit(prepared).and_then(|()| group.add(prepared, proposed)))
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
        prepared: &'a PreparedWrite,
        proposed: Position,
    ) -> Result<Outcome, EngineError> {
        let current_headers = self.current_headers(prepared)?;
        let idempotency_key = prepared.batch.idempotency().map(|(key, _)| key);
        let current_record = match idempotency_key {
            Some(key) => self.idempotency_record(key)?,
            None => None,
        };

        let position = self.changes.next_position(proposed);
        self.decided_at = position.stamp;
        let Evaluation { outcome, changes, record: new_record } = evaluate(
            &prepared.batch,
            &current_headers,
            |key| self.value(prepared, key),
            current_record.as_ref(),
            position.revision,
            position.stamp,
        )?;

        let has_succeeded = matches!(outcome, Outcome::Unchanged | Outcome::Applied(_));
        if has_succeeded {
            self.changes.remove_expired_deleted_keys(prepared, &current_headers, position.stamp);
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
        prepared: &'a PreparedWrite,
    ) -> Result<Vec<Option<Header>>, EngineError> {
        let recent = self.state.recent_changes();
        let items = prepared.batch.items().iter().enumerate();
        items
            .map(|(index, item)| self.current_header(prepared, index, &item.key, &recent))
            .collect()
    }

    /// Returns the current header of `key`, which belongs to the batch's item at `index`.
    #[inline]
    fn current_header(
        &self,
        prepared: &PreparedWrite,
        index: usize,
        key: &Key,
        recent: &RecentChanges,
    ) -> Result<Option<Header>, EngineError> {
        match self.changes.new_state(key) {
            Some(NewState::Put(header, _)) => return Ok(Some(*header)),
            Some(NewState::Deleted(_) | NewState::Expired) => return Ok(None),
            None => {}
        }

        if let Some(prefetched) = self.prefetched(prepared, key, recent)
            && let Some(header) = prefetched.headers.get(index)
        {
            return Ok(*header);
        }

        // A key that changed after the prefetch is usually still in memory.
        self.state.header(key)
    }

    /// Returns the current value of a key, including the group's changes so far.
    fn value(&self, prepared: &PreparedWrite, key: &Key) -> Result<Value, EngineError> {
        if let Some(NewState::Put(_, value)) = self.changes.new_state(key) {
            return Ok(value.clone());
        }

        let prefetched = self.prefetched(prepared, key, &self.state.recent_changes());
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
        prepared: &'b PreparedWrite,
        key: &Key,
        recent: &RecentChanges,
    ) -> Option<&'b PrefetchedHeaders> {
        let prefetched = prepared.headers.as_ref()?;

        // Prefetched data is invalid if the store's contents have since been replaced.
        let is_valid = prefetched.generation == self.state.generation()
            && recent.unchanged_since(key, prefetched.as_of);
        is_valid.then_some(prefetched)
    }
}

/// Collects the changes of a group into one record, and indexes them so that each batch can see the
/// changes of the earlier batches.
struct GroupChanges<'a> {
    record: CommitRecord,
    /// For each key, the index of its latest change in `record.keys`.
    change_indexes: HashMap<&'a Key, usize>,
    idempotency_records: HashMap<&'a IdempotencyKey, IdempotencyRecord>,
}

impl<'a> GroupChanges<'a> {
    /// Starts a group that follows `state` and has room for the changes of `item_count` items.
    fn new(state: &impl AppliedState, item_count: usize) -> Self {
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
    fn next_position(&self, proposed: Position) -> Position {
        let last = self.record.position;
        Position {
            revision: last.revision.next().max(proposed.revision),
            stamp: next_stamp(last.stamp, proposed.stamp),
        }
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

    /// Removes the expired entries whose keys a batch deletes. Evaluation treats these keys as
    /// missing and changes nothing, so the entries would reappear if the clock moved back.
    fn remove_expired_deleted_keys(
        &mut self,
        prepared: &'a PreparedWrite,
        headers: &[Option<Header>],
        now: Timestamp,
    ) {
        for (item, header) in prepared.batch.items().iter().zip(headers) {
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

    /// Returns the new state of a key if the group has changed it.
    fn new_state(&self, key: &Key) -> Option<&NewState> {
        let index = self.change_indexes.get(key)?;
        Some(&self.record.keys.get(*index)?.after)
    }

    /// Returns the record of an idempotency key if the group has stored one.
    fn idempotency_record(&self, key: &IdempotencyKey) -> Option<&IdempotencyRecord> {
        self.idempotency_records.get(key)
    }
}

pub(super) fn previous_entry(header: Header) -> PreviousEntry {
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

fn has_removal(group: &[PreparedWrite]) -> bool {
    group.iter().any(|prepared| prepared.class == SpaceClass::Removal)
}
