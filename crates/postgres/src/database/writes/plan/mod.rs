//! Defines `CommitPlan`, the result of evaluating a commit group before anything is written.
//!
//! The group's snapshot is usually read without locks, so each outcome must be valid at one point
//! in time:
//!
//! - A batch that writes is valid at the commit. All of its keys are written on the condition that
//!   their revisions have not changed, even the keys that it only checks or found missing.
//! - A batch that changes nothing is valid at the snapshot, or at the commit if the group has
//!   changed all of its keys. If the group has changed only some of them, the batch is *deferred*.

use std::collections::{BTreeMap, HashMap};

use kvstore_types::{
    Change, Evaluation, FailedCondition, Header, IdempotencyKey, IdempotencyRecord, Key, Outcome,
    Revision, Timestamp, Value, WriteBatch, evaluate, next_stamp,
};

use super::{
    planned_key::{BatchVersion, FinalRow, NO_REVISION, OverwrittenChange, PlannedKey},
    records::route_of,
};
use crate::database::{rows::StoredRow, store_clock::ClockReading};

/// The database state against which a group is evaluated.
pub(super) struct GroupSnapshot {
    pub(super) now: ClockReading,
    pub(super) rows: HashMap<Key, StoredRow>,
    /// The values of the rows that the group patches.
    pub(super) values: HashMap<Key, Value>,
    pub(super) records: HashMap<String, IdempotencyRecord>,
    /// The route under which each idempotency key was looked up, if records have routes.
    pub(super) routes: HashMap<String, Key>,
    /// One new revision for each batch. All are higher than every revision in `rows`.
    pub(super) revisions: Vec<Revision>,
    /// The server incarnation from which the snapshot was read.
    pub(super) server: u64,
    /// The latest time at which a write based on this snapshot may reach the database, in
    /// microseconds on the database's clock.
    pub(super) latest_arrival: i64,
    /// Whether some node may have held a key lock.
    pub(super) has_key_locks: bool,
}

pub(super) struct FinalRecord<'a> {
    pub(super) key: &'a IdempotencyKey,
    pub(super) record: IdempotencyRecord,
    /// The timestamp of the record being replaced, or the epoch if there is none.
    pub(super) prior: Timestamp,
    pub(super) route: Option<Key>,
}

#[derive(Debug)]
pub(super) enum BatchDecision {
    Decided(Outcome),
    /// The batch must be evaluated again in the next group.
    Deferred,
}

/// The error for a value that is not in the snapshot.
struct ValueNotLoaded;

pub(super) struct CommitPlan<'a> {
    /// Every key of a batch gets its state before the batch is evaluated (`load_keys`).
    states: BTreeMap<&'a Key, PlannedKey>,
    records: HashMap<&'a IdempotencyKey, FinalRecord<'a>>,
    overwritten: Vec<(&'a Key, OverwrittenChange)>,
    now: ClockReading,
    /// One element for each batch.
    pub(super) outcomes: Vec<BatchDecision>,
    /// The earliest expiry among the entries that were treated as live. The group must commit
    /// before this time.
    pub(super) earliest_expiry: Option<Timestamp>,
    /// The highest revision among the batches that write anything.
    pub(super) highest_revision: Option<Revision>,
}

impl<'a> CommitPlan<'a> {
    pub(super) fn new(
        batches: impl Iterator<Item = &'a WriteBatch>,
        snapshot: &GroupSnapshot,
    ) -> Self {
        let mut plan = Self {
            states: BTreeMap::new(),
            records: HashMap::new(),
            overwritten: Vec::new(),
            now: snapshot.now,
            outcomes: Vec::with_capacity(snapshot.revisions.len()),
            earliest_expiry: None,
            highest_revision: None,
        };

        for (batch, revision) in batches.zip(&snapshot.revisions) {
            let outcome = plan.add(batch, *revision, snapshot);
            plan.outcomes.push(outcome);
        }
        plan
    }

    /// Evaluates a batch and adds its effects to the plan.
    fn add(
        &mut self,
        batch: &'a WriteBatch,
        revision: Revision,
        snapshot: &GroupSnapshot,
    ) -> BatchDecision {
        let (mut current, stamp) = self.load_keys(batch, snapshot);
        self.hide_premature_expiry(&mut current, stamp);

        let idempotency_key = batch.idempotency().map(|(key, _)| key);
        let route = idempotency_key.and_then(|key| snapshot.routes.get(key.as_str()));
        if route.is_some() && route != route_of(batch) {
            // Another batch has the same idempotency key, so this one's record has not been read.
            return BatchDecision::Deferred;
        }

        let stored_record = idempotency_key.and_then(|key| snapshot.records.get(key.as_str()));
        let planned_record = idempotency_key.and_then(|key| self.records.get(key));
        let previous_record = planned_record.map(|planned| &planned.record).or(stored_record);

        let evaluation = evaluate(
            batch,
            &current,
            |key| self.value_of(key, snapshot),
            previous_record,
            revision,
            stamp,
        );
        // The snapshot contains every value that the group patches. If one were missing, the batch
        // would have to be read again.
        let Ok(Evaluation { outcome, changes, record: new_record }) = evaluation else {
            return BatchDecision::Deferred;
        };
        if changes.is_empty() && new_record.is_none() {
            return self.decide_without_changes(batch, outcome);
        }

        let version = BatchVersion { revision, stamp };
        for change in changes {
            self.apply_change(change, version);
        }
        for item in batch.items() {
            self.mark_for_write(&item.key, revision);
        }

        if let (Some(key), Some(record)) = (idempotency_key, new_record) {
            let prior = stored_record.map_or(Timestamp::ZERO, |stored_record| stored_record.stamp);
            self.records.insert(key, FinalRecord { key, record, prior, route: route.cloned() });
        }

        self.highest_revision = self.highest_revision.max(Some(revision));
        BatchDecision::Decided(outcome)
    }

    /// Ensures that every key of a batch has a state. Returns the current header for each item, and
    /// the timestamp for the batch.
    fn load_keys(
        &mut self,
        batch: &'a WriteBatch,
        snapshot: &GroupSnapshot,
    ) -> (Vec<Option<Header>>, Timestamp) {
        let mut stamp = self.now.at;
        let mut current = Vec::with_capacity(batch.items().len());

        for item in batch.items() {
            let state = self
                .states
                .entry(&item.key)
                .or_insert_with(|| PlannedKey::new(snapshot.rows.get(&item.key).copied()));
            stamp = next_stamp(state.stamp(), stamp);
            current.push(state.current());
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

    /// Returns the value of a key after the batches evaluated so far.
    fn value_of(&self, key: &Key, snapshot: &GroupSnapshot) -> Result<Value, ValueNotLoaded> {
        let changed = self.states.get(key).and_then(PlannedKey::written_value);
        changed.or_else(|| snapshot.values.get(key)).cloned().ok_or(ValueNotLoaded)
    }

    fn decide_without_changes(
        &mut self,
        batch: &WriteBatch,
        mut outcome: Outcome,
    ) -> BatchDecision {
        match &mut outcome {
            Outcome::ConditionFailed(failed) => self.restore_hidden_expiry(batch, failed),
            Outcome::PatchFailed(_) | Outcome::Unchanged => {}
            // A replayed request depends only on its idempotency record, and not on its keys.
            _ => return BatchDecision::Decided(outcome),
        }

        let states = batch.items().iter().filter_map(|item| self.states.get(&item.key));
        let has_changed_key = states.clone().any(PlannedKey::is_changed);
        let has_unchanged_key = states.clone().any(|state| !state.is_changed());
        if has_changed_key && has_unchanged_key {
            return BatchDecision::Deferred;
        }

        // Another writer may still treat a just expired entry as live. Writing its row makes the
        // group conflict with that writer. The row exists, so it needs no new revision.
        for item in batch.items() {
            let is_just_expired =
                self.states.get(&item.key).is_some_and(|state| state.is_just_expired(self.now));
            if is_just_expired {
                self.mark_for_write(&item.key, NO_REVISION);
            }
        }
        BatchDecision::Decided(outcome)
    }

    /// Makes failed conditions report the real headers, because the evaluation may have seen them
    /// without their expiry times.
    fn restore_hidden_expiry(&self, batch: &WriteBatch, failed: &mut [FailedCondition]) {
        for condition in failed.iter_mut().filter(|condition| condition.current.is_some()) {
            let item = batch.items().get(condition.index);
            condition.current = item.and_then(|item| self.states.get(&item.key)?.current());
        }
    }

    fn apply_change(&mut self, change: Change<'a>, version: BatchVersion) {
        let key = &change.item.key;
        let Some(state) = self.states.get_mut(key) else { return };

        if let Some(overwritten) = state.apply(change.after, version, self.now) {
            self.overwritten.push((key, overwritten));
        }
    }

    fn mark_for_write(&mut self, key: &Key, revision: Revision) {
        let Some(state) = self.states.get_mut(key) else { return };

        // The plan treats the stored entry as live, so the group must commit before it expires.
        if let Some(expires_at) = state.upcoming_expiry(self.now) {
            self.earliest_expiry = Some(self.earliest_expiry.unwrap_or(expires_at).min(expires_at));
        }
        state.mark_for_write(revision, self.now);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty() && !self.states.values().any(PlannedKey::must_write)
    }

    /// Returns the rows to write in key order, because writers that lock rows in the same order
    /// cannot deadlock.
    pub(super) fn rows(&self) -> Vec<FinalRow<'_>> {
        let written = self.states.iter().filter(|(_, state)| state.must_write());
        written.map(|(key, state)| state.final_row(key, self.now)).collect()
    }

    /// Returns the changes that the change feed's triggers cannot see, because only the final state
    /// of each key is written.
    pub(super) fn hidden_changes(&self) -> Vec<FinalRow<'_>> {
        let overwritten = self.overwritten.iter().map(|(key, change)| change.row(key));

        // The row of such a key looks the same as the row of a missing key that was only checked.
        let deleted_keys = self.states.iter().filter(|(_, state)| state.is_deleted_without_row());
        let deletions = deleted_keys.map(|(key, state)| state.final_row(key, self.now));

        // Keys with `PART_PREFIX` are the internal entries of collections, which the feed may omit.
        let rows = overwritten.chain(deletions);
        rows.filter(|row| !row.key.as_str().starts_with(kvstore_storage::PART_PREFIX)).collect()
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
