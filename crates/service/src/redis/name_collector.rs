//! Removes the name records of keys that no longer exist. A *name record* is a hidden entry with
//! the original name of a Redis key that is stored under a shortened name (`long_names.rs`).
//!
//! The notification of a delete or an expiry still needs the name, so the collector gives the
//! record a TTL instead of deleting it. The time for which the record then outlives its key is the
//! *grace period*. That write requires that the key is still absent. If the key returns under its
//! shortened name within the grace period, the next round removes the TTL.

use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use kvstore_storage::{SpaceClass, job_health};
use kvstore_types::{
    Condition, Consistency, Entry, Item, Mutation, Projection, RangeQuery, Timestamp, Ttl,
    WriteBatch,
};
use tokio::time::{Instant, sleep};

use crate::{
    LongName, Service, ServiceError,
    collections::name_record_keys,
    limits::{COLLECTED_NAMES_MAX, NAME_COLLECTOR_REST_FACTOR, NAME_GRACE_SECONDS_MIN},
};

/// The result of checking a page of records.
#[derive(Default)]
struct PageResult {
    has_written: bool,
    first_error: Option<ServiceError>,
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
        loop {
            sleep(self.collections.collect_every).await;
            let result = self.collect_names().await;
            job_health::record("delete the long names of deleted keys", &result);
        }
    }

    /// Returns the time for which a record outlives its key at least.
    pub(crate) fn name_grace_seconds(&self) -> u64 {
        NAME_GRACE_SECONDS_MIN.max(2 * self.collections.collect_every.as_secs())
    }

    /// Runs one round. An error in one record does not keep the others from being collected.
    async fn collect_names(&self) -> Result<(), ServiceError> {
        let mut query =
            RangeQuery { limit: COLLECTED_NAMES_MAX, ..RangeQuery::of(name_record_keys()) };
        let mut first_error = None;

        while self.store.may_collect_garbage() {
            let started = Instant::now();
            let read = self.store.read_range(&query, Consistency::Linearizable).await?;

            let result = self.update_page(read.value.entries).await;
            first_error = first_error.or(result.first_error);
            drop(read.reservation);

            let Some(next) = read.value.next else { break };
            let has_advanced = query.after.as_ref().is_none_or(|previous| next > *previous);
            if !has_advanced {
                break;
            }

            query.after = Some(next);
            // The collector pauses for longer if it finds nothing to do.
            let pause_factor = if result.has_written { 1 } else { NAME_COLLECTOR_REST_FACTOR };
            sleep(started.elapsed() * pause_factor).await;
        }
        first_error.map_or(Ok(()), Err)
    }

    /// Updates the expiries of a page of records.
    async fn update_page(&self, records: Vec<Entry>) -> PageResult {
        // Each record has its own batch, so that one busy key cannot fail the others.
        let mut updates = stream::iter(records)
            .map(|record| self.update_name_expiry(record))
            .buffer_unordered(COLLECTED_NAMES_MAX);

        let mut result = PageResult::default();
        while let Some(update) = updates.next().await {
            match update {
                Ok(has_written) => result.has_written |= has_written,
                Err(error) => {
                    result.first_error.get_or_insert(error);
                }
            }
        }
        result
    }

    /// Returns whether the record needed a write.
    async fn update_name_expiry(&self, record: Entry) -> Result<bool, ServiceError> {
        let name = LongName::from_record(&record)?;
        // This read also returns an expired entry that could reappear if the clock is corrected.
        let entry = self.store.read_retained(&name.key, Projection::Header).await?;

        let grace_end = self.store_clock().plus_seconds(self.name_grace_seconds());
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

        self.write_ignoring_locks(&Arc::new(batch), SpaceClass::Removal.into()).await?;
        Ok(true)
    }
}
