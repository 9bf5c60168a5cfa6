//! Removes the [name records](kvstore_structures::LongName) of keys that no longer exist.
//!
//! The notification of a delete or an expiry still needs the name, so the collector gives the
//! record a TTL instead of deleting it. The time for which the record then outlives its key is the
//! *grace period*. That write requires that the key is still absent. If the key returns under its
//! shortened name within the grace period, the next round removes the TTL. A key of the cache has the
//! shortest grace period, because its record takes up the cache's space.

use std::sync::Arc;

use futures_util::future::join_all;
use kvstore_storage::{SpaceClass, job_health};
use kvstore_structures::{LongName, ServiceError, part_keys::name_record_keys};
use kvstore_types::{
    Condition, Consistency, Entry, Item, Key, Mutation, RangeQuery, Timestamp, Ttl, WriteBatch,
};
use tokio::time::{Instant, sleep};

use crate::{
    Service,
    collections::{IdleRounds, RoundSummary, RoundTimer},
    limits::{COLLECTED_NAMES_MAX, COLLECTOR_REST_FACTOR, NAME_GRACE_SECONDS_MIN},
};

/// The result of checking a page of records.
#[derive(Default)]
struct PageResult {
    has_written: bool,
    first_error: Option<ServiceError>,
}

impl PageResult {
    fn record(&mut self, update: Result<bool, ServiceError>) {
        match update {
            Ok(has_written) => self.has_written |= has_written,
            Err(error) => {
                self.first_error.get_or_insert(error);
            }
        }
    }
}

/// What a record needs, given the state of its key.
enum RecordUpdate {
    Nothing,
    /// The key is gone, so the record must expire at this time.
    ExpireAt(Timestamp),
    /// The key has returned and would outlive the record.
    RemoveTtl,
}

impl RecordUpdate {
    fn choose(record: &Entry, key_entry: Option<Entry>, grace_end: Timestamp) -> Self {
        match (key_entry, record.header.expires_at) {
            (None, Some(record_expiry)) if record_expiry <= grace_end => Self::Nothing,
            (None, _) => Self::ExpireAt(grace_end),
            (Some(entry), Some(record_expiry)) if entry.header.is_live(record_expiry) => {
                Self::RemoveTtl
            }
            (Some(_), _) => Self::Nothing,
        }
    }
}

impl Service {
    pub(crate) async fn run_name_collector(&self) {
        let mut rounds = IdleRounds::default();
        let mut timer = RoundTimer::new(self);
        loop {
            timer.wait().await;
            let result = rounds.run_if_needed(self, self.collect_names()).await;
            job_health::record("delete the long names of deleted keys", &result);
        }
    }

    /// Returns the time for which a record outlives its key at least.
    pub(crate) fn name_grace_seconds(&self) -> u64 {
        NAME_GRACE_SECONDS_MIN.max(2 * self.scheduler.views.collections.collect_every.as_secs())
    }

    /// Runs one round. An error in one record does not keep the others from being collected.
    async fn collect_names(&self) -> Result<RoundSummary, ServiceError> {
        let mut query =
            RangeQuery { limit: COLLECTED_NAMES_MAX, ..RangeQuery::of(name_record_keys()) };
        let mut summary = RoundSummary::default();
        let mut first_error = None;

        while self.store.may_collect_garbage() {
            let started = Instant::now();
            let read = self.store.read_range(&query, Consistency::Linearizable).await?;

            let result = self.update_page(read.value.entries, &mut summary).await?;
            first_error = first_error.or(result.first_error);
            drop(read.reservation);

            let has_next_page = read.value.next.is_some() && read.value.next > query.after;
            if !has_next_page {
                summary.is_complete = true;
                break;
            }

            query.after = read.value.next;
            // The collector pauses for longer if it finds nothing to do.
            let pause_factor = if result.has_written { 1 } else { COLLECTOR_REST_FACTOR };
            sleep(started.elapsed() * pause_factor).await;
        }
        first_error.map_or(Ok(summary), Err)
    }

    /// Updates the expiries of a page of records, whose keys it reads with one request.
    async fn update_page(
        &self,
        records: Vec<Entry>,
        summary: &mut RoundSummary,
    ) -> Result<PageResult, ServiceError> {
        let mut result = PageResult::default();
        let mut names = Vec::with_capacity(records.len());
        for record in records {
            match LongName::from_record(&record) {
                Ok(name) => names.push((record, name)),
                Err(error) => result.record(Err(error.into())),
            }
        }

        let keys: Vec<Key> = names.iter().map(|(_, name)| name.key.clone()).collect();
        let entries = self.read_retained_each(&keys).await?;
        for entry in entries.iter().flatten().flatten() {
            summary.watch_expiry(entry);
        }

        // Each record has its own batch, so that one busy key cannot fail the others.
        let updates = names.into_iter().zip(entries).map(|((record, name), entry)| async {
            self.update_name_expiry(record, name, entry?).await
        });
        for update in join_all(updates).await {
            result.record(update);
        }
        Ok(result)
    }

    /// Returns whether the record needed a write. `entry` is stored under the name's key.
    async fn update_name_expiry(
        &self,
        record: Entry,
        name: LongName,
        entry: Option<Entry>,
    ) -> Result<bool, ServiceError> {
        let cache = self.scheduler.state.cache();
        let is_cached = cache.is_some_and(|cache| cache.settings.covers(name.key.as_str()));
        let grace_seconds =
            if is_cached { NAME_GRACE_SECONDS_MIN } else { self.name_grace_seconds() };

        let grace_end = self.store_clock().plus_seconds(grace_seconds);
        let (condition, ttl) = match RecordUpdate::choose(&record, entry, grace_end) {
            RecordUpdate::Nothing => return Ok(false),
            RecordUpdate::ExpireAt(time) => (Condition::Absent, Some(Ttl::until(time))),
            RecordUpdate::RemoveTtl => (Condition::Present, None),
        };

        let update = Item {
            key: record.key,
            mutation: Mutation::Put { value: name.record(), ttl },
            condition: Some(Condition::Revision(record.header.revision)),
        };
        let guard = Item { key: name.key, mutation: Mutation::Check, condition: Some(condition) };
        let batch = WriteBatch::new(vec![update, guard], None)
            .map_err(|_| ServiceError::unexpected_outcome())?;

        self.scheduler.write_ignoring_locks(&Arc::new(batch), SpaceClass::Removal).await?;
        Ok(true)
    }
}
