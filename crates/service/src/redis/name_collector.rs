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
    Condition, Consistency, Entry, Item, Mutation, Projection, RangeQuery, Ttl, WriteBatch,
};
use tokio::time::{Instant, sleep};

use crate::{
    LongName, Service, ServiceError,
    collections::name_record_keys,
    limits::{COLLECTED_NAMES_MAX, NAME_COLLECTOR_REST_FACTOR, NAME_GRACE_SECONDS_MIN},
};

/// Whether any record of a page needed a write. The collector rests for longer after an idle page.
enum PageWork {
    Idle,
    HadGarbage,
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
        let mut result = Ok(());

        while self.store.may_collect_garbage() {
            let started = Instant::now();
            let read = self.store.read_range(&query, Consistency::Linearizable).await?;

            let rest_factor = match self.update_page(read.value.entries, &mut result).await {
                PageWork::HadGarbage => 1,
                PageWork::Idle => NAME_COLLECTOR_REST_FACTOR,
            };
            drop(read.reservation);

            let Some(next) = read.value.next else { break };
            let has_advanced = query.after.as_ref().is_none_or(|previous| next > *previous);
            if !has_advanced {
                break;
            }

            query.after = Some(next);
            sleep(started.elapsed() * rest_factor).await;
        }
        result
    }

    /// Updates the expiries of a page of records. The first error of the round is kept in `result`.
    async fn update_page(
        &self,
        records: Vec<Entry>,
        result: &mut Result<(), ServiceError>,
    ) -> PageWork {
        // Each record has its own batch, so that one busy key cannot fail the others.
        let mut updates = stream::iter(records)
            .map(|record| self.update_name_expiry(record))
            .buffer_unordered(COLLECTED_NAMES_MAX);

        let mut work = PageWork::Idle;
        while let Some(update) = updates.next().await {
            match update {
                Ok(true) => work = PageWork::HadGarbage,
                Ok(false) => {}
                Err(error) => {
                    if result.is_ok() {
                        *result = Err(error);
                    }
                }
            }
        }
        work
    }

    /// Returns whether the record needed a write.
    async fn update_name_expiry(&self, record: Entry) -> Result<bool, ServiceError> {
        let name = LongName::from_record(&record)?;
        // This read also returns an expired entry that could reappear if the clock is corrected.
        let entry = self.store.read_retained(&name.key, Projection::Header).await?;

        let grace_end = self.store_clock().plus_seconds(self.name_grace_seconds());
        let record_expiry = record.header.expires_at;
        // The record needs a write in two cases. If its key is gone, it must expire by `grace_end`.
        // If its key has returned and would outlive the record, it must lose its TTL.
        let is_orphaned = entry.is_none() && record_expiry.is_none_or(|expiry| expiry > grace_end);
        let expires_before_key = entry
            .is_some_and(|entry| record_expiry.is_some_and(|expiry| entry.header.is_live(expiry)));

        let (condition, ttl) = if is_orphaned {
            (Condition::Absent, Some(Ttl::until(grace_end)))
        } else if expires_before_key {
            (Condition::Present, None)
        } else {
            return Ok(false);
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
