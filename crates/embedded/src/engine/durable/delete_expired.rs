//! Reclaims expired entries and expired idempotency records by deleting them with an ordinary
//! write.
//!
//! The *expiry index* lists the entries that have a TTL, in order of expiry. It is updated
//! atomically with the entries. An entry that is still in the index has therefore not been
//! overwritten, so it can be deleted without reading its record from disk.
//!
//! The index lacks the dirty changes, so the methods here run [write-back](super::write_back)
//! before they read it. `WhenFull` selects whether write-back waits or fails on a full disk.

use std::{collections::BTreeMap, ops::ControlFlow};

use kvstore_storage::{EngineError, Position, early_evictions, limits::GROUP_BYTES_MAX};
use kvstore_types::Timestamp;

use super::{
    database::DatabaseGeneration, idempotency::stamps_of_live_records, write_back::WhenFull,
};
use crate::{
    engine::ReclaimCounts,
    log::commit_record::{CommitRecord, KeyChange, NewState, PreviousEntry},
    tables::{
        ReadMode, ScanRange, StorageEngine, Table,
        entry_record::ValuePlacement,
        layout::{
            ExpiredEntry, decode_expiry, expiry_key, first_expiry_key_after, key_after,
            parse_expiry_key,
        },
    },
};

impl<T: StorageEngine> DatabaseGeneration<T> {
    /// Returns expired entries in order of expiry. Stops early if their keys reach the size limit
    /// of a commit group.
    pub(super) fn expired_entries(
        &self,
        after: Option<&ExpiredEntry>,
        now: Timestamp,
        limit: usize,
    ) -> Result<Vec<ExpiredEntry>, EngineError> {
        if let Err(error) = self.write_back(WhenFull::Fail) {
            // Without write-back, the expiry index lacks the latest writes. That does no harm,
            // because `reclaim` deletes nothing until write-back succeeds.
            tracing::debug!(%error, "the latest writes are not in the expiry index yet");
        }

        let lower = after.map(|after| key_after(&expiry_index_key(after))).unwrap_or_default();
        let span = ScanRange { lower, upper: Some(first_expiry_key_after(now)), reverse: false };

        let mut expired_entries = Vec::new();
        let mut bytes = 0;
        self.storage().scan(Table::Expiry, span, None, ReadMode::Cached, |index_key, _| {
            if expired_entries.len() == limit || bytes >= GROUP_BYTES_MAX {
                return Ok(ControlFlow::Break(()));
            }

            expired_entries.push(parse_expiry_key(index_key)?);
            bytes += index_key.len();
            Ok(ControlFlow::Continue(()))
        })?;

        Ok(expired_entries)
    }

    /// Returns the earliest expiry time later than `after`, if any.
    pub(super) fn next_expiry(&self, after: Timestamp) -> Result<Option<Timestamp>, EngineError> {
        self.write_back(WhenFull::Wait)?;
        let span = ScanRange { lower: first_expiry_key_after(after), ..ScanRange::default() };
        self.storage().scan(Table::Expiry, span, None, ReadMode::Cached, |index_key, _| {
            Ok(ControlFlow::Break(parse_expiry_key(index_key)?.expires_at))
        })
    }

    /// Deletes `expired_entries` unless they have been overwritten, and the idempotency records
    /// that had expired by `confirmed`, which is the latest time that is known to have really
    /// passed. The commit gets the timestamp `proposed_stamp`, unless the store's is already later,
    /// and only the entries that have expired by the commit's timestamp are deleted.
    pub(super) fn reclaim(
        &self,
        expired_entries: &[ExpiredEntry],
        confirmed: Timestamp,
        proposed_stamp: Timestamp,
    ) -> Result<ReclaimCounts, EngineError> {
        if self.storage().corruption().is_some() {
            return Ok(ReclaimCounts::default());
        }

        if !expired_entries.is_empty() || self.applied.idempotency_bytes() > 0 {
            // The indexes must be up to date. Write-back blocks other writes, so it runs only if
            // there may be something to delete.
            self.write_back(WhenFull::Fail)?;
        }

        let before = self.applied.position();
        // Reclaiming is invisible to clients, because it uses no revision and changes the timestamp
        // only if time has advanced.
        let position = Position { stamp: before.stamp.max(proposed_stamp), ..before };

        let removable =
            expired_entries.iter().filter(|expired| expired.expires_at <= position.stamp);
        let keys = self.deletions_for_indexed(removable)?;
        let (evictions, freed_bytes) = self.idempotency_eviction.select(
            self.storage(),
            self.applied.idempotency_bytes(),
            confirmed,
        )?;
        let counts = ReclaimCounts { entries: keys.len(), idempotency_records: evictions.len() };
        let evicted_early = stamps_of_live_records(&evictions, confirmed);

        let idempotency_bytes = self.applied.idempotency_bytes().saturating_sub(freed_bytes);
        let record = CommitRecord {
            position,
            idempotency_bytes,
            keys,
            idempotency_changes: evictions,
            meta: Vec::new(),
        };

        if !record.is_empty() {
            self.commit(record)?;
        }

        early_evictions::count(evicted_early.len() as u64);
        if let Some(newest) = evicted_early.last() {
            early_evictions::warn(*newest, confirmed);
        }
        Ok(counts)
    }

    /// Returns a deletion for each of `expired_entries` that is still in the expiry index. These
    /// entries are adjacent in the index, so one scan finds them all.
    fn deletions_for_indexed<'a>(
        &self,
        expired_entries: impl Iterator<Item = &'a ExpiredEntry>,
    ) -> Result<Vec<KeyChange>, EngineError> {
        let by_index_key: BTreeMap<_, _> =
            expired_entries.map(|expired| (expiry_index_key(expired), expired)).collect();
        let Some(first) = by_index_key.keys().next() else { return Ok(Vec::new()) };
        let upper = by_index_key.keys().next_back().map(|last| key_after(last));
        let span = ScanRange { lower: first.clone(), upper, reverse: false };

        let mut deletions = Vec::with_capacity(by_index_key.len());
        self.storage().scan(
            Table::Expiry,
            span,
            None,
            ReadMode::Cached,
            |index_key, placement| {
                // The range may also contain entries that the caller did not ask for.
                if let Some(expired) = by_index_key.get(index_key) {
                    deletions.push(deletion(expired, decode_expiry(placement)?));
                }
                Ok(ControlFlow::<()>::Continue(()))
            },
        )?;
        Ok(deletions)
    }
}

fn deletion(expired: &ExpiredEntry, placement: ValuePlacement) -> KeyChange {
    let before = PreviousEntry {
        revision: expired.revision,
        expires_at: Some(expired.expires_at),
        is_out_of_line: placement == ValuePlacement::OutOfLine,
    };
    KeyChange { key: expired.key.clone(), before: Some(before), after: NewState::Expired }
}

fn expiry_index_key(ExpiredEntry { key, revision, expires_at }: &ExpiredEntry) -> Vec<u8> {
    expiry_key(key, *revision, *expires_at)
}
