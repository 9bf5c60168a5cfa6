//! Deletes the reminders of hashes that have left the cache.
//!
//! A hash with field TTLs has hidden reminders, which commands never delete. One for a missing hash is
//! removed when it is due, which can take hours, so a busy cache would leave far more reminders than it
//! has keys.

use std::sync::Arc;

use kvstore_storage::{SpaceClass, job_health};
use kvstore_structures::{ServiceError, limits::RETAINED_READ_KEYS_MAX, part_keys::reminder_keys};
use kvstore_types::{Condition, Consistency, Entry, Item, Key, Mutation, RangeQuery, WriteBatch};
use tokio::time::{Instant, sleep};

use crate::{
    Service, admission::cache::CacheGate, limits::COLLECTOR_REST_FACTOR,
    scheduler::writes::BatchWriteOutcome,
};

impl Service {
    pub(super) async fn run_reminder_collector(&self, gate: &CacheGate) {
        let mut wakeups = gate.wake_collectors.subscribe();
        while wakeups.changed().await.is_ok() {
            let result = self.collect_reminders(gate).await;
            job_health::record("delete the reminders of evicted hashes", &result);
        }
    }

    async fn collect_reminders(&self, gate: &CacheGate) -> Result<(), ServiceError> {
        let mut query =
            RangeQuery { limit: RETAINED_READ_KEYS_MAX, ..RangeQuery::of(reminder_keys()) };

        while self.store.may_collect_garbage() {
            let started = Instant::now();
            let page = self.store.read_range(&query, Consistency::Linearizable).await?.value;
            let orphans = self.find_orphans(gate, page.entries).await?;
            let pause_factor = if orphans.is_empty() { COLLECTOR_REST_FACTOR } else { 1 };
            self.delete_orphans(orphans).await?;
            sleep(started.elapsed() * pause_factor).await;

            if page.next <= query.after {
                break;
            }
            query.after = page.next;
        }
        Ok(())
    }

    /// Returns the reminders of missing cache keys, each with the key of its hash.
    async fn find_orphans(
        &self,
        gate: &CacheGate,
        reminders: Vec<Entry>,
    ) -> Result<Vec<(Key, Key)>, ServiceError> {
        let mut cached = Vec::new();
        for reminder in reminders {
            // The job that handles due reminders reports one that is invalid.
            if let Ok(hash) = Key::from_bytes(reminder.value.as_deref().unwrap_or_default())
                && gate.settings.covers(hash.as_str())
            {
                cached.push((reminder.key, hash));
            }
        }

        let hashes: Vec<Key> = cached.iter().map(|(_, hash)| hash.clone()).collect();
        let entries = self.read_retained_each(&hashes).await?;
        let missing =
            cached.into_iter().zip(entries).filter(|(_, entry)| matches!(entry, Ok(None)));
        Ok(missing.map(|(orphan, _)| orphan).collect())
    }

    /// A hash that returns may write the same reminder again, so its key must still be missing.
    async fn delete_orphans(&self, mut orphans: Vec<(Key, Key)>) -> Result<(), ServiceError> {
        while !orphans.is_empty() {
            let items = orphans.iter().flat_map(|(reminder, hash)| {
                let condition = Some(Condition::Absent);
                [
                    Item { key: reminder.clone(), mutation: Mutation::Delete, condition: None },
                    Item { key: hash.clone(), mutation: Mutation::Check, condition },
                ]
            });
            let batch = WriteBatch::last_of_each(items.collect())
                .map_err(|_| ServiceError::unexpected_outcome())?;

            let batch = Arc::new(batch);
            let outcome = self.scheduler.write_ignoring_locks(&batch, SpaceClass::Removal).await?;
            let BatchWriteOutcome::ConditionFailed(failed) = outcome else { break };

            let before = orphans.len();
            for returned in failed.iter().filter_map(|failed| batch.items().get(failed.index)) {
                orphans.retain(|(_, hash)| *hash != returned.key);
            }
            if orphans.len() == before {
                return Err(ServiceError::unexpected_outcome());
            }
        }
        Ok(())
    }
}
