//! Defines `CommitPlan`, the result of evaluating a commit group against a snapshot before anything
//! is written.
//!
//! A *group* consists of several *batches*, each of which is one atomic write. The *snapshot* holds
//! their rows, which are usually read without locks. The batches are evaluated in order, and each
//! sees the changes of the previous ones. A *tombstone* is a row without a value. It gives a
//! missing key a revision, so that the commit can detect a concurrent write of that key.
//!
//! Each outcome must be valid at a single point in time, which is either the commit or the
//! snapshot:
//!
//! - An applied batch depends on all of its keys, including those that it found missing or only
//!   checks. All of them are written, on the condition that their revisions have not changed.
//!   Missing keys are written as tombstones, and checked keys are rewritten unchanged. If two
//!   batches check each other's keys, one of them therefore conflicts.
//! - A batch that changes nothing is treated as if it ran at the time of the snapshot. If it
//!   depends both on keys that the group changes and on keys that it does not, no single point in
//!   time is valid, so the batch is deferred to the next group.
//! - Another writer may still treat a recently expired key as live. If an outcome depends on such a
//!   key being missing, the key is written as a tombstone, so that the group cannot commit if that
//!   writer has changed the row.
//!
//! For example, the first batch puts `a`, and the second batch fails a condition on `a` and `b`.
//! The second batch saw `a` as of the commit and `b` as of the snapshot, so it is deferred.
//!
//! Only the final state of each key is written, so the plan also lists the changes that the change
//! feed's triggers cannot see.

use std::collections::{BTreeMap, HashMap};

use kvstore_types::{
    Change, Evaluation, FailedCondition, Header, IdempotencyKey, IdempotencyRecord, Key, Outcome,
    Revision, Timestamp, Value, WriteBatch, evaluate, next_stamp,
};

use super::{
    limits::TOMBSTONE_SECONDS,
    rows::StoredRow,
    time::ClockReading,
    visibility::{RowVisibility, visibility_of},
};

/// The revision of a key that has no row.
const NO_REVISION: Revision = Revision(0);

/// The database state against which a group is evaluated.
pub(super) struct DatabaseSnapshot {
    pub(super) now: ClockReading,
    pub(super) rows: HashMap<Key, StoredRow>,
    /// The values of the rows that the group patches.
    pub(super) values: HashMap<Key, Value>,
    pub(super) records: HashMap<String, IdempotencyRecord>,
    /// One new revision for each batch. All are higher than every revision in `rows`.
    pub(super) revisions: Vec<Revision>,
    /// The incarnation of the server from which the snapshot was read.
    pub(super) server: u64,
    /// The latest time at which a write based on this snapshot may reach the database, in
    /// microseconds on the database's clock.
    pub(super) latest_arrival: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FinalRow<'a> {
    pub(super) key: &'a Key,
    /// `None` for a tombstone, or for a row that a batch only checked. A checked row is written
    /// with its existing header, and its stored value is left unchanged.
    pub(super) value: Option<&'a Value>,
    pub(super) header: Header,
    /// The revision of the row being replaced, or 0 if there is none.
    pub(super) prior: Revision,
}

pub(super) struct FinalRecord<'a> {
    pub(super) key: &'a IdempotencyKey,
    pub(super) record: IdempotencyRecord,
    /// The timestamp of the record being replaced, or the epoch if there is none.
    pub(super) prior: Timestamp,
}

/// The state of a key after the batches evaluated so far.
struct PlannedKeyState {
    /// The row in the snapshot.
    stored: Option<StoredRow>,
    /// The header of the key's entry, or `None` if the key is missing.
    current: Option<Header>,
    /// The value that the group has written, if any.
    value: Option<Value>,
    /// The revision of the current state.
    revision: Revision,
    /// The timestamp of the current state. The next write must get a later timestamp.
    stamp: Timestamp,
    /// Whether a batch of the group has put or deleted the key.
    is_changed: bool,
    /// Whether the commit writes the row, because it has changed or an outcome depends on it.
    must_write: bool,
}

impl PlannedKeyState {
    fn new(stored: Option<StoredRow>) -> Self {
        let header = stored.map(|stored| stored.header);
        Self {
            stored,
            current: stored.and_then(|stored| stored.entry()),
            value: None,
            revision: header.map_or(NO_REVISION, |header| header.revision),
            stamp: header.map_or(Timestamp::ZERO, |header| header.updated_at),
            is_changed: false,
            must_write: false,
        }
    }

    /// Returns the header of the key's entry, or that of its tombstone.
    fn header(&self, now: ClockReading) -> Header {
        self.current.unwrap_or_else(|| Header {
            version: 0,
            revision: self.revision,
            created_at: Timestamp::ZERO,
            updated_at: self.stamp,
            expires_at: Some(now.at.max(self.stamp).plus_seconds(TOMBSTONE_SECONDS)),
            value_len: 0,
        })
    }
}

/// A change that a later batch of the same group has overwritten.
struct OverwrittenChange<'a> {
    key: &'a Key,
    header: Header,
    value: Option<Value>,
}

/// The error for a value that is not in the snapshot.
struct ValueNotLoaded;

pub(super) struct CommitPlan<'a> {
    /// Every key of a batch gets its state before the batch is evaluated (`load_keys`).
    states: BTreeMap<&'a Key, PlannedKeyState>,
    records: HashMap<&'a IdempotencyKey, FinalRecord<'a>>,
    overwritten: Vec<OverwrittenChange<'a>>,
    now: ClockReading,
    /// The outcome of each batch, or `None` if the batch is deferred to the next group.
    pub(super) outcomes: Vec<Option<Outcome>>,
    /// The earliest expiry among the entries that were treated as live. The group must commit
    /// before this time.
    pub(super) deadline: Option<Timestamp>,
    /// The highest revision among the batches that write anything.
    pub(super) highest_revision: Option<Revision>,
}

impl<'a> CommitPlan<'a> {
    pub(super) fn new(
        batches: impl Iterator<Item = &'a WriteBatch>,
        snapshot: &DatabaseSnapshot,
    ) -> Self {
        let mut plan = Self {
            states: BTreeMap::new(),
            records: HashMap::new(),
            overwritten: Vec::new(),
            now: snapshot.now,
            outcomes: Vec::with_capacity(snapshot.revisions.len()),
            deadline: None,
            highest_revision: None,
        };

        for (batch, revision) in batches.zip(&snapshot.revisions) {
            let outcome = plan.add(batch, *revision, snapshot);
            plan.outcomes.push(outcome);
        }
        plan
    }

    /// Evaluates a batch and adds its effects to the plan. Returns `None` if the batch is deferred.
    fn add(
        &mut self,
        batch: &'a WriteBatch,
        revision: Revision,
        snapshot: &DatabaseSnapshot,
    ) -> Option<Outcome> {
        let (mut current, stamp) = self.load_keys(batch, snapshot);
        self.hide_premature_expiry(&mut current, stamp);

        let idempotency_key = batch.idempotency().map(|(key, _)| key);
        let stored_record = idempotency_key.and_then(|key| snapshot.records.get(key.as_str()));
        let planned_record = idempotency_key.and_then(|key| self.records.get(key));
        let previous_record = planned_record.map(|planned| &planned.record).or(stored_record);

        // The snapshot contains every value that the group patches. If one were missing, the batch
        // would be deferred and read again.
        let Evaluation { mut outcome, changes, record: new_record } = evaluate(
            batch,
            &current,
            |key| self.value_of(key, snapshot),
            previous_record,
            revision,
            stamp,
        )
        .ok()?;

        if changes.is_empty() && new_record.is_none() {
            if let Outcome::ConditionFailed(failed) = &mut outcome {
                self.restore_hidden_expiry(batch, failed);
            }
            let is_decided = self.track_dependencies(batch, &outcome, stamp);
            return is_decided.then_some(outcome);
        }

        for change in changes {
            self.apply_change(change, revision, stamp);
        }
        for item in batch.items() {
            self.mark_for_write(&item.key, revision, stamp);
        }

        if let (Some(key), Some(record)) = (idempotency_key, new_record) {
            let prior = stored_record.map_or(Timestamp::ZERO, |stored_record| stored_record.stamp);
            self.records.insert(key, FinalRecord { key, record, prior });
        }

        let highest = self.highest_revision.map_or(revision, |highest| highest.max(revision));
        self.highest_revision = Some(highest);
        Some(outcome)
    }

    /// Ensures that every key of a batch has a state. Returns the current header for each item, and
    /// the timestamp for the batch.
    fn load_keys(
        &mut self,
        batch: &'a WriteBatch,
        snapshot: &DatabaseSnapshot,
    ) -> (Vec<Option<Header>>, Timestamp) {
        let mut stamp = self.now.at;
        let mut current = Vec::with_capacity(batch.items().len());

        for item in batch.items() {
            let state = self
                .states
                .entry(&item.key)
                .or_insert_with(|| PlannedKeyState::new(snapshot.rows.get(&item.key).copied()));
            stamp = next_stamp(state.stamp, stamp);
            current.push(state.current);
        }

        (current, stamp)
    }

    /// A batch is evaluated at `stamp`, which is later than the last timestamp of each of its keys.
    /// If the clock was set back, `stamp` can therefore be in the future. An entry that is live now
    /// could then look expired at `stamp`, so this hides its expiry time from the evaluation.
    fn hide_premature_expiry(&self, headers: &mut [Option<Header>], stamp: Timestamp) {
        for header in headers.iter_mut().flatten() {
            if header.is_live(self.now.at) && !header.is_live(stamp) {
                header.expires_at = None;
            }
        }
    }

    /// Makes failed conditions report the real headers, because the evaluation may have seen them
    /// without their expiry times.
    fn restore_hidden_expiry(&self, batch: &WriteBatch, failed: &mut [FailedCondition]) {
        for condition in failed.iter_mut().filter(|condition| condition.current.is_some()) {
            let item = batch.items().get(condition.index);
            condition.current = item.and_then(|item| self.states.get(&item.key)?.current);
        }
    }

    /// Returns the value of a key after the batches evaluated so far.
    fn value_of(&self, key: &Key, snapshot: &DatabaseSnapshot) -> Result<Value, ValueNotLoaded> {
        let changed = self.states.get(key).and_then(|state| state.value.as_ref());
        changed.or_else(|| snapshot.values.get(key)).cloned().ok_or(ValueNotLoaded)
    }

    fn apply_change(&mut self, change: Change<'a>, revision: Revision, stamp: Timestamp) {
        let key = &change.item.key;
        let Some(state) = self.states.get_mut(key) else { return };

        if state.is_changed {
            let header = state.header(self.now);
            let value = state.value.take();
            self.overwritten.push(OverwrittenChange { key, header, value });
        }

        let (header, value) = change.after.unzip();
        state.current = header;
        state.value = value;
        state.revision = revision;
        state.stamp = stamp;
        state.is_changed = true;
    }

    /// Records the dependencies of a batch that changed nothing. Returns `false` if the batch must
    /// be deferred, because it depends both on keys that the group has changed and on keys that it
    /// has not.
    fn track_dependencies(
        &mut self,
        batch: &'a WriteBatch,
        outcome: &Outcome,
        stamp: Timestamp,
    ) -> bool {
        let depends_on_keys = matches!(
            outcome,
            Outcome::ConditionFailed(_) | Outcome::PatchFailed(_) | Outcome::Unchanged
        );
        if !depends_on_keys {
            // A replayed request depends only on its idempotency record.
            return true;
        }

        let states = batch.items().iter().filter_map(|item| self.states.get(&item.key));
        let has_changed_key = states.clone().any(|state| state.is_changed);
        if has_changed_key && states.clone().any(|state| !state.is_changed) {
            return false;
        }

        // Writing a tombstone makes the group conflict with a writer that still treats the entry as
        // live. The key has a row, so it needs no new revision.
        for item in batch.items() {
            if self.is_just_expired(&item.key) {
                self.mark_for_write(&item.key, NO_REVISION, stamp);
            }
        }
        true
    }

    /// Returns whether the stored entry has just expired, and the group has not changed its key.
    fn is_just_expired(&self, key: &Key) -> bool {
        match self.states.get(key) {
            Some(PlannedKeyState { is_changed: false, stored: Some(stored), .. }) => {
                matches!(visibility_of(stored, self.now), RowVisibility::JustExpired)
            }
            _ => false,
        }
    }

    /// Marks a key to be written in its current state. `revision` and `stamp` are only used if the
    /// key has no row yet.
    fn mark_for_write(&mut self, key: &Key, revision: Revision, stamp: Timestamp) {
        let Some(state) = self.states.get_mut(key) else { return };

        // The plan treats the stored entry as live, so the group must commit before it expires.
        if let Some(StoredRow { header, is_tombstone: false }) = &state.stored
            && let Some(expires_at) = header.expires_at
            && self.now.at < expires_at
        {
            self.deadline =
                Some(self.deadline.map_or(expires_at, |deadline| deadline.min(expires_at)));
        }

        state.must_write = true;
        if state.current.is_some_and(|header| !header.is_live(self.now.at)) {
            // An expired entry becomes a tombstone with the same revision, as it does when it is
            // reclaimed.
            state.current = None;
        }

        if state.revision == NO_REVISION {
            state.revision = revision;
            state.stamp = stamp;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty() && !self.states.values().any(|state| state.must_write)
    }

    /// Returns the rows to write in key order, because writers that lock rows in the same order
    /// cannot deadlock.
    pub(super) fn rows(&self) -> Vec<FinalRow<'_>> {
        let written = self.states.iter().filter(|(_, state)| state.must_write);
        written.map(|(key, state)| self.final_row(key, state)).collect()
    }

    /// Returns the changes that the triggers cannot see. These are the changes that the group has
    /// overwritten, and the deletions of keys that had no row. The tombstone of such a deletion
    /// looks the same as the tombstone of a key that was only checked.
    pub(super) fn hidden_changes(&self) -> Vec<FinalRow<'_>> {
        let overwritten = self.overwritten.iter().map(|change| FinalRow {
            key: change.key,
            value: change.value.as_ref(),
            header: change.header,
            prior: NO_REVISION,
        });

        let deleted = self.states.iter().filter(|(_, state)| {
            state.is_changed && state.stored.is_none() && state.current.is_none()
        });

        // Keys with `PART_PREFIX` are the hidden entries of collections, which the feed may omit.
        let rows = overwritten.chain(deleted.map(|(key, state)| self.final_row(key, state)));
        rows.filter(|row| !row.key.as_str().starts_with(kvstore_storage::PART_PREFIX)).collect()
    }

    fn final_row<'b>(&self, key: &'b Key, state: &'b PlannedKeyState) -> FinalRow<'b> {
        FinalRow {
            key,
            value: if state.current.is_some() { state.value.as_ref() } else { None },
            header: state.header(self.now),
            prior: state.stored.map_or(NO_REVISION, |stored| stored.header.revision),
        }
    }

    /// Returns the idempotency records to write, in key order.
    pub(super) fn records(&self) -> Vec<&FinalRecord<'a>> {
        let mut records: Vec<_> = self.records.values().collect();
        records.sort_by_key(|record| record.key);
        records
    }
}

#[cfg(test)]
mod tests;
