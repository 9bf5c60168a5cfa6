//! Shares memory between the entry cache and the storage engine, by one rule that has no state.
//!
//! Requests, subscriptions and write buffers take what they need, up to their limits. Data is *in
//! flight* while it is charged to the request budget or waits for write-back. Each round divides
//! the rest between the entry cache and the storage engine's block cache:
//!
//! 1. The `MemoryPlan` yields a total for both caches, which shrinks as more data is in flight.
//! 2. The storage engine keeps a minimum, which holds its write buffers, indexes and filters.
//! 3. The entry cache may grow to the total minus that minimum. What it uses beyond its own share
//!    (`plan.entry_cache`) is *borrowed*.
//! 4. The block cache gets what the entries actually leave, up to its own share.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use kvstore_storage::{Budget, MemoryPlan};
use parking_lot::Mutex;

use super::database::DatabaseGeneration;
use crate::{
    config::EmbeddedConfig,
    tables::StorageEngine,
    util::stop_signal::{StopSignal, StoppableThread},
};

/// How often the rule is applied while the entry cache has borrowed memory, or much data is in
/// flight. Until the next round, a burst of uploads uses the memory that the plan never lends to
/// the caches, which lasts several times as long as this interval.
const SHORT_INTERVAL: Duration = Duration::from_millis(10);
const INTERVAL: Duration = Duration::from_millis(100);

/// The thread that applies the rule. Evicting takes too long to do it in a request.
pub(super) struct MemorySharing(StoppableThread);

impl MemorySharing {
    pub(super) fn start<T: StorageEngine>(
        database: &Arc<ArcSwap<DatabaseGeneration<T>>>,
        config: &EmbeddedConfig,
    ) -> std::io::Result<Self> {
        let database = Arc::clone(database);
        let plan = config.memory;
        let budget = config.budget.clone();
        let signal = Arc::<StopSignal>::default();
        let stop = Arc::clone(&signal);

        let thread = std::thread::Builder::new()
            .name("memory-sharing".into())
            .spawn(move || share_until_stopped(&database, &plan, &budget, &stop))?;
        Ok(Self(StoppableThread { signal, thread: Mutex::new(Some(thread)) }))
    }
}

fn share_until_stopped<T: StorageEngine>(
    database: &ArcSwap<DatabaseGeneration<T>>,
    plan: &MemoryPlan,
    budget: &Budget,
    stop: &StopSignal,
) {
    let mut interval = Duration::ZERO;
    // `wait` sleeps for the interval, and returns `false` once the thread must stop.
    while stop.wait(interval) {
        let entry_bytes = share_memory(&database.load(), plan, budget);

        let has_borrowed = entry_bytes > plan.entry_cache;
        let has_much_in_flight = budget.total_used() > plan.in_flight / 8;
        let may_have_to_shrink = has_borrowed || has_much_in_flight;
        interval = if may_have_to_shrink { SHORT_INTERVAL } else { INTERVAL };
    }
}

impl Drop for MemorySharing {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// Resizes both caches, and returns the memory that the entries use afterward.
fn share_memory<T: StorageEngine>(
    database: &DatabaseGeneration<T>,
    plan: &MemoryPlan,
    budget: &Budget,
) -> u64 {
    let in_flight_bytes = budget.total_used() + database.dirty.bytes();
    // Separate shares of the budget, such as that of subscriptions, do not count as in flight,
    // so their memory is subtracted on its own.
    let total_bytes = plan.shared_bytes(in_flight_bytes).saturating_sub(budget.separately_used());

    let engine_bytes_min = database.storage().required_memory().min(plan.block_cache);
    database.cached.cache().resize(total_bytes.saturating_sub(engine_bytes_min));

    // The block cache gets the memory that the entries leave. Cached blocks need more memory
    // than RocksDB counts, so each borrowed byte costs the block cache two bytes: one as part
    // of `entry_bytes` and one as `borrowed_bytes`. For example, if the total is 300 MiB and
    // `plan.entry_cache` is 64 MiB, entries of 100 MiB leave 300 - 100 - 36 = 164 MiB.
    let entry_bytes = database.cached.cache().bytes();
    let borrowed_bytes = entry_bytes.saturating_sub(plan.entry_cache);
    let left_bytes = total_bytes.saturating_sub(entry_bytes + borrowed_bytes);
    database.storage().limit_memory(left_bytes.clamp(engine_bytes_min, plan.block_cache));
    entry_bytes
}
