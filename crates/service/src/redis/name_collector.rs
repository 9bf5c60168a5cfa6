//! Removes the [name records](crate::redis::long_names) of keys that no longer exist.
//!
//! The notification of a delete or an expiry still needs the name, so the collector gives the
//! record a TTL instead of deleting it. That write requires that the key is still absent. If the key
//! returns under its shortened name in time, the next round removes the TTL.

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

            // Each record has its own batch, so that one busy key cannot fail the others.
            let mut updates = stream::iter(read.value.entries)
                .map(|record| self.update_name_expiry(record))
                .buffer_unordered(COLLECTED_NAMES_MAX);
            let mut rest_factor = NAME_COLLECTOR_REST_FACTOR;
            while let Some(update) = updates.next().await {
                match update {
                    Ok(true) => rest_factor = 1,
                    Ok(false) => {}
                    // Only the first error of the round is reported.
                    Err(error) => result = result.and(Err(error)),
                }
            }
            drop(read.reservation);

            if read.value.next <= query.after {
                break;
            }
            query.after = read.value.next;
            sleep(started.elapsed() * rest_factor).await;
        }
        result
    }

    /// Returns whether the record needed a write.
    async fn update_name_expiry(&self, record: Entry) -> Result<bool, ServiceError> {
        let name = LongName::from_record(&record)?;
        let entry = self.store.read_retained(&name.key, Projection::Header).await?;

        let grace_end = self.store_clock().plus_seconds(self.name_grace_seconds());
        let (condition, ttl) = match (entry, record.header.expires_at) {
            (None, end) if end.is_none_or(|end| end > grace_end) => {
                (Condition::Absent, Some(Ttl::until(grace_end)))
            }
            (Some(entry), Some(end)) if entry.header.is_live(end) => (Condition::Present, None),
            _ => return Ok(false),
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
