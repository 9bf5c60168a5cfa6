//! The reference model of [`Engine`], against which other engines are tested. It is deliberately
//! simple: it keeps maps under one lock, has no files, and ignores prefetched headers.
//!
//! A write proposes a [stamp](super), which `next_stamp` raises if necessary to be later than the
//! previous stamp.

mod contents;
mod records;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use foldhash::HashMap;
use kvstore_storage::{
    Budget, EngineError, Position, ReservedRead, ResponseReservation, ValueReservation,
};
use kvstore_types::{
    Entry, Header, Key, Outcome, Page, Projection, RangeQuery, RestoreBatch, RestoreOutcome,
    Timestamp, WriteBatch, evaluate_restore, next_stamp,
};
use parking_lot::RwLock;

use self::contents::{MemoryContents, value_len};
use super::{Engine, PartialPrefetch, PrefetchedHeaders, PreparedWrite, ReclaimCounts};
use crate::{
    read_tier::ReadTier,
    tables::{EngineStats, layout::ExpiredEntry},
};

#[derive(Debug, Default)]
pub(crate) struct MemoryEngine {
    contents: RwLock<MemoryContents>,
    budget: Budget,
}

impl MemoryEngine {
    /// Creates an engine that charges its reads against `budget`.
    pub(crate) fn with_budget(budget: Budget) -> Self {
        Self { budget, ..Self::default() }
    }

    /// Makes the next write jump ahead, as after the start of a single node with a correct clock.
    pub(crate) fn restart(&self) {
        let mut contents = self.contents.write();
        contents.jumps_after = contents.position.revision;
    }
}

impl Engine for MemoryEngine {
    fn name(&self) -> &'static str {
        "memory"
    }

    fn apply(
        &self,
        group: &[PreparedWrite],
        proposed_stamp: Timestamp,
    ) -> Result<Vec<Result<Outcome, EngineError>>, EngineError> {
        let mut contents = self.contents.write();
        Ok(group
            .iter()
            .map(|prepared| Ok(contents.apply(&prepared.batch, proposed_stamp)))
            .collect())
    }

    fn reclaim(
        &self,
        expired_entries: &[ExpiredEntry],
        confirmed: Timestamp,
        proposed_stamp: Timestamp,
    ) -> Result<ReclaimCounts, EngineError> {
        let mut contents = self.contents.write();
        let stamp = next_stamp(contents.position.stamp, proposed_stamp);

        let mut entries = 0;
        for ExpiredEntry { key, revision, .. } in expired_entries {
            let is_expired = contents
                .header(key)
                .is_some_and(|header| header.revision == *revision && !header.is_live(stamp));
            if is_expired {
                contents.entries.remove(key);
                entries += 1;
            }
        }

        // `confirmed` is the latest time that is known to have really passed, so a clock that is
        // ahead cannot remove an idempotency record early.
        let idempotency_records = contents.records.remove_expired(confirmed);
        if entries + idempotency_records > 0 {
            contents.position.stamp = stamp;
        }
        Ok(ReclaimCounts { entries, idempotency_records })
    }

    fn restore(
        &self,
        batch: &RestoreBatch,
        proposed_stamp: Timestamp,
    ) -> Result<RestoreOutcome, EngineError> {
        let mut contents = self.contents.write();
        let current: Vec<_> = batch.items().iter().map(|item| contents.header(&item.key)).collect();
        let Position { revision, stamp } = contents.position;
        let evaluation = evaluate_restore(batch, &current, revision, stamp, proposed_stamp);

        if !evaluation.entries.is_empty() {
            contents.jumps_after = evaluation.revision;
        }
        for item in evaluation.entries {
            contents.entries.insert(item.key.clone(), (item.header, item.value.clone()));
        }
        contents.position = Position { revision: evaluation.revision, stamp: evaluation.stamp };
        Ok(evaluation.outcome)
    }

    fn expired_entries(
        &self,
        after: Option<&ExpiredEntry>,
        now: Timestamp,
        limit: usize,
    ) -> Result<Vec<ExpiredEntry>, EngineError> {
        let contents = self.contents.read();
        let expired = contents.entries.iter().filter_map(|(key, (header, _))| {
            let expires_at = header.expires_at.filter(|expires_at| *expires_at <= now)?;
            Some(ExpiredEntry { expires_at, revision: header.revision, key: key.clone() })
        });

        let mut page: Vec<_> =
            expired.filter(|entry| after.is_none_or(|after| entry > after)).collect();
        page.sort();
        page.truncate(limit);
        Ok(page)
    }

    fn set_stamp(&self, stamp: Timestamp, meta: &[(&str, &[u8])]) -> Result<(), EngineError> {
        let mut contents = self.contents.write();
        contents.position.stamp = stamp;
        contents.meta.extend(
            meta.iter().map(|(name, value)| ((*name).to_owned(), Bytes::copy_from_slice(value))),
        );
        Ok(())
    }

    fn get(
        &self,
        key: &Key,
        projection: Projection,
        now: Timestamp,
        _tier: ReadTier,
    ) -> Result<Option<Entry>, EngineError> {
        let Some(mut entry) = self.contents.read().get(key, projection, now) else {
            return Ok(None);
        };

        let reservation = ValueReservation::reserve(&self.budget, key, value_len(&entry))?;
        entry.value = entry.value.map(|value| reservation.attach(value));
        Ok(Some(entry))
    }

    fn start_prefetch(
        &self,
        batch: &WriteBatch,
        _tier: ReadTier,
    ) -> Result<PartialPrefetch, EngineError> {
        let contents = self.contents.read();
        let known = PrefetchedHeaders {
            generation: 0,
            as_of: contents.position.revision,
            headers: contents.headers(batch),
            values: HashMap::default(),
        };
        Ok(PartialPrefetch::new(known, Vec::new()))
    }

    fn stored_headers(
        &self,
        keys: &[Key],
        _tier: ReadTier,
    ) -> Result<Vec<Option<Header>>, EngineError> {
        let contents = self.contents.read();
        Ok(keys.iter().map(|key| contents.header(key)).collect())
    }

    fn get_many(
        &self,
        keys: &[Key],
        now: Timestamp,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        let contents = self.contents.read();
        let mut reservation = ResponseReservation::new(&self.budget);

        // The last write may depend on an entry having expired, so the read must not be earlier.
        let now = now.max(contents.position.stamp);

        let mut entries = Vec::with_capacity(keys.len());
        for key in keys {
            let entry = contents.get(key, Projection::Full, now);
            if let Some(entry) = &entry {
                reservation.reserve(key, value_len(entry))?;
            }
            entries.push(entry);
        }
        Ok(reservation.attach(entries))
    }

    fn read_range(
        &self,
        scan: &RangeQuery,
        now: Timestamp,
        _tier: ReadTier,
    ) -> Result<ReservedRead<Page>, EngineError> {
        let contents = self.contents.read();
        let mut reservation = ResponseReservation::new(&self.budget);

        let page = contents.read_range(scan, now.max(contents.position.stamp), &mut reservation)?;
        Ok(reservation.attach(page))
    }

    fn position(&self) -> Position {
        self.contents.read().position
    }

    fn meta(&self, key: &str) -> Result<Option<Bytes>, EngineError> {
        Ok(self.contents.read().meta.get(key).cloned())
    }

    fn flush(&self) -> Result<(), EngineError> {
        Ok(())
    }

    fn stats(&self) -> EngineStats {
        let contents = self.contents.read();
        vec![
            ("entries", contents.entries.len() as f64),
            ("idempotency_record_bytes", contents.records.bytes() as f64),
        ]
    }
}
