//! The job that keeps the [cache](crate::admission::cache) within its limit. It runs on a single node, on
//! the leader of a cluster, and on every node of a PostgreSQL database.
//!
//! A *pass* lists the headers of the whole cache, and measures its size and the ages of its entries. If
//! the cache is over its limit, the next pass also deletes the oldest fifth (`ages.rs`). The job evicts
//! only by what it has measured, because overwrites and expiries make a count of the writes too high.
//! That count only decides when to measure, so the cost of the passes is proportional to the writes.
//!
//! The limit is `--cache-max-mb`, or less if the disk requires it (`disk_share.rs`). Between two pages,
//! the job *regulates* the writes. They may exceed the limit by a quarter, and beyond that, they advance
//! in step with the pass. A node counts only its own writes, so the nodes on PostgreSQL divide these
//! allowances among them.
//!
//! A key counts with its hidden entries. The name record of an evicted key expires a moment later
//! (`pages.rs`). After each pass, the job wakes the collectors of trees, names and reminders, which also
//! find what expired, deleted and overwritten keys have left behind.

mod ages;
mod disk_share;
mod pages;
mod reminders;

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use kvstore_storage::{
    Maintenance, NodeRole, RejectionReason, job_health, limits::CLOCK_TOLERANCE_MICROS,
};
use kvstore_structures::ServiceError;
use kvstore_types::{KeyRange, Projection, RangeQuery, Timestamp};
use metrics::{counter, describe_counter, describe_gauge, gauge};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::{
    ages::{AgeCutoff, AgeHistogram},
    disk_share::{DiskGrant, DiskShare, WrittenBytes},
    pages::CachePage,
};
use crate::{
    Service,
    admission::cache::{CacheGate, DELAYED_WRITES, NO_ROOM},
    limits::{
        CACHE_BUSY_INTERVAL, CACHE_IDLE_INTERVAL, CACHE_PASS_REST_FACTOR, CACHE_PRESENCE_INTERVAL,
        CACHE_SLACK_BYTES_MIN, CACHE_WAKE_INTERVAL_MIN,
    },
};

const JOB: &str = "evict keys from the cache";
const EVICTED_KEYS: &str = "kvstore_evicted_keys_total";
const SIZE: &str = "kvstore_evictable_bytes";
const LIMIT: &str = "kvstore_evictable_limit_bytes";

/// A pass lets clients write one byte for this many that it reads. Two passes then add an eighth to the
/// cache, which is less than the fifth that they evict.
const READ_BYTES_PER_WRITTEN: u64 = 16;

impl Service {
    /// Returns the prefixes of the keys that may be evicted.
    #[must_use]
    pub fn cache_prefixes(&self) -> &[String] {
        self.scheduler.state.cache().map_or(&[], |gate| gate.settings.prefixes())
    }

    /// Returns the number of keys that this node has evicted since it started.
    #[must_use]
    pub fn evicted_keys(&self) -> u64 {
        self.scheduler.state.cache().map_or(0, |gate| gate.evicted_keys.load(Ordering::Relaxed))
    }

    pub(crate) async fn run_eviction(&self, shutdown: &CancellationToken) {
        let Some(gate) = self.scheduler.state.cache() else { return };
        describe_metrics();
        counter!(EVICTED_KEYS).increment(0);
        counter!(DELAYED_WRITES).increment(0);

        let nodes = AtomicU64::new(1);
        let lead_whenever_possible = async {
            loop {
                Eviction::new(self, gate, &nodes).run_while_leading().await;
                stand_by(gate);
                wait_for_writes(gate).await;
            }
        };
        let jobs = async {
            tokio::join!(
                lead_whenever_possible,
                self.count_cache_nodes(&nodes),
                self.run_reminder_collector(gate)
            )
        };
        shutdown.run_until_cancelled(jobs).await;
        stand_by(gate);
    }

    /// Keeps `nodes` at the number of nodes that regulate their own writes to the same cache. The count
    /// stays unchanged during an outage, which the store reports.
    async fn count_cache_nodes(&self, nodes: &AtomicU64) {
        let Some(presence) = self.store.node_presence() else { return };
        loop {
            let _ = presence.announce(NodeRole::Cache, true).await;
            if let Ok(others) = presence.other_nodes(NodeRole::Cache).await {
                nodes.store(1 + others.len() as u64, Ordering::Relaxed);
            }
            sleep(CACHE_PRESENCE_INTERVAL).await;
        }
    }
}

fn describe_metrics() {
    describe_counter!(EVICTED_KEYS, "Keys under `--cache-prefix` that this node has evicted.");
    describe_counter!(DELAYED_WRITES, "Writes that have waited for eviction to make room.");
    describe_gauge!(
        SIZE,
        "Size of the keys under `--cache-prefix` when they were last measured. Followers report 0."
    );
    describe_gauge!(
        LIMIT,
        "Size above which the keys under `--cache-prefix` are evicted. Followers report 0."
    );
}

/// Lets all writes pass, because another node or none regulates them.
fn stand_by(gate: &CacheGate) {
    // The writes of a new leader must not wait a whole interval for their regulation.
    for allowance in [&gate.cache_writes, &gate.durable_writes] {
        allowance.set_limit(u64::MAX, allowance.written() + CACHE_SLACK_BYTES_MIN);
    }
    gate.is_exhausted.store(false, Ordering::Relaxed);
    gauge!(SIZE).set(0);
    gauge!(LIMIT).set(0);
    job_health::clear(JOB);
}

async fn wait_for_writes(gate: &CacheGate) {
    let has_waiters = gate.cache_writes.has_waiters() || gate.durable_writes.has_waiters();
    let interval = if has_waiters { CACHE_BUSY_INTERVAL } else { CACHE_IDLE_INTERVAL };

    sleep(CACHE_WAKE_INTERVAL_MIN).await;
    let _ = timeout(interval, gate.wake_job.notified()).await;
}

/// The result of a complete pass.
struct Measurement {
    ages: AgeHistogram,
    first_expiry: Option<Timestamp>,
    has_hidden_entries: bool,
}

/// The job's state for one period of leadership.
struct Eviction<'a> {
    service: &'a Service,
    gate: &'a CacheGate,
    /// The number of nodes that share the allowances.
    nodes: &'a AtomicU64,
    disk: DiskShare,
    limit_bytes: u64,
    last: Option<Measurement>,
    /// The counts when the last complete pass began.
    written_before: WrittenBytes,
    /// The bytes that the running pass has read and evicted so far.
    read_bytes: u64,
    evicted_bytes: u64,
    /// The earliest time for a pass that only updates the measurement.
    rest_until: Instant,
    has_reported_exhaustion: bool,
}

impl<'a> Eviction<'a> {
    fn new(service: &'a Service, gate: &'a CacheGate, nodes: &'a AtomicU64) -> Self {
        Self {
            service,
            gate,
            nodes,
            disk: DiskShare::default(),
            limit_bytes: 0,
            last: None,
            written_before: written_bytes(gate),
            read_bytes: 0,
            evicted_bytes: 0,
            rest_until: Instant::now(),
            has_reported_exhaustion: false,
        }
    }

    async fn run_while_leading(&mut self) {
        while self.service.store.may_collect_garbage() {
            self.regulate();
            if !self.is_pass_urgent() && !self.take_routine_pass() {
                wait_for_writes(self.gate).await;
                continue;
            }

            let result = self.run_pass().await;
            job_health::record(JOB, &result);
            sleep(if result.is_ok() { Duration::ZERO } else { CACHE_IDLE_INTERVAL }).await;
        }
    }

    /// Returns the size of the cache without the writes since the last pass.
    fn measured_bytes(&self) -> Option<u64> {
        let last = self.last.as_ref()?;
        Some(last.ages.total_bytes().saturating_sub(self.evicted_bytes))
    }

    /// Returns the count of cache writes at which the cache may have `excess_bytes` more than its limit.
    fn written_at_excess(&self, excess_bytes: u64) -> u64 {
        let measured_bytes = self.measured_bytes().unwrap_or(self.limit_bytes);
        let free_bytes = (self.limit_bytes + excess_bytes).saturating_sub(measured_bytes);
        self.written_before.cache + self.own_share(free_bytes)
    }

    fn own_share(&self, bytes: u64) -> u64 {
        bytes.div_ceil(self.nodes.load(Ordering::Relaxed))
    }

    /// Returns the count of cache writes that makes a pass urgent. The margin keeps a cache that is just
    /// below its limit from being measured after every write.
    fn next_pass_at(&self) -> u64 {
        self.written_at_excess(self.limit_bytes / 16 + 1)
    }

    fn is_pass_urgent(&self) -> bool {
        self.measured_bytes().is_none_or(|bytes| bytes > self.limit_bytes)
            || self.gate.cache_writes.written() >= self.next_pass_at()
    }

    /// Returns whether the measurement is outdated and the job has rested. The caller must run a pass.
    fn take_routine_pass(&self) -> bool {
        let Some(last) = &self.last else { return true };
        if Instant::now() < self.rest_until {
            return false;
        }

        let has_expiries = last.first_expiry.is_some_and(|at| at <= self.service.store_clock());
        // An import with metadata fills an empty store without passing the gate. An eviction would end
        // it, so the job notices its keys only after the first other write.
        let may_be_restored = last.ages.total_bytes() == 0
            && self.gate.durable_writes.written() != self.written_before.durable;
        self.gate.has_changed.swap(false, Ordering::Relaxed) || has_expiries || may_be_restored
    }

    /// Updates the limit and the allowances of the writes.
    fn regulate(&mut self) {
        let written = written_bytes(self.gate);
        let room = self.service.store.maintenance().and_then(Maintenance::cache_room);
        let grant = match room {
            Some(room) => self.disk.update(Instant::now(), room, self.measured_bytes(), written),
            None => DiskGrant::UNLIMITED,
        };
        let chosen_bytes = self.gate.settings.bytes_max().unwrap_or(u64::MAX / 4);
        self.limit_bytes = grant.cache_bytes_max.min(chosen_bytes);

        let slack_bytes = (self.limit_bytes / 4).max(CACHE_SLACK_BYTES_MIN);
        let size_max = self.written_at_excess(slack_bytes)
            + self.own_share(self.read_bytes / READ_BYTES_PER_WRITTEN);
        let cache_max = size_max.min(grant.written_max.cache);
        let cache_wake_at = written.cache.midpoint(cache_max).min(self.next_pass_at());
        let durable_max = grant.written_max.durable;

        // A timed-out write has set the flag, or else the grant does. It lasts until writes can continue.
        let is_exhausted = written.cache >= cache_max
            && (grant.is_exhausted || self.gate.is_exhausted.load(Ordering::Relaxed));
        self.gate.is_exhausted.store(is_exhausted, Ordering::Relaxed);
        self.gate.cache_writes.set_limit(cache_max, cache_wake_at);
        self.gate.durable_writes.set_limit(durable_max, written.durable.midpoint(durable_max));
        self.report(is_exhausted);
    }

    #[expect(clippy::cast_precision_loss, reason = "byte counts below 2^53 are exact")]
    fn report(&mut self, is_exhausted: bool) {
        gauge!(SIZE).set(self.measured_bytes().unwrap_or(0) as f64);
        gauge!(LIMIT).set(self.limit_bytes as f64);

        if is_exhausted && !self.has_reported_exhaustion {
            tracing::warn!("{NO_ROOM}");
        }
        self.has_reported_exhaustion = is_exhausted;
    }

    /// Measures the cache, and evicts its oldest entries if the last measurement exceeds the limit.
    async fn run_pass(&mut self) -> Result<(), ServiceError> {
        let started = Instant::now();
        let written = written_bytes(self.gate);
        // The last measurement is dropped, because a pass that fails has outdated it.
        let result = self.scan().await;
        let previous = self.last.take();
        self.read_bytes = 0;
        self.evicted_bytes = 0;
        let measurement = result?;

        // A key that has gone since the previous pass may have left hidden entries behind.
        let has_new_parts = self.gate.has_new_parts.swap(false, Ordering::Relaxed);
        let had_hidden_entries = previous.is_some_and(|previous| previous.has_hidden_entries);
        if has_new_parts || had_hidden_entries || measurement.has_hidden_entries {
            self.gate.wake_collectors.send_replace(());
        }

        self.last = Some(measurement);
        self.written_before = written;
        let rest = (started.elapsed() * CACHE_PASS_REST_FACTOR).max(CACHE_IDLE_INTERVAL);
        self.rest_until = Instant::now() + rest;
        Ok(())
    }

    async fn scan(&mut self) -> Result<Measurement, ServiceError> {
        let kept_bytes = self.limit_bytes / 5 * 4;
        let excessive =
            self.last.as_ref().filter(|last| last.ages.total_bytes() > self.limit_bytes);
        let mut cutoff = excessive.map(|last| last.ages.cutoff(kept_bytes));
        let ages = AgeHistogram::new(self.service.store_clock(), kept_bytes);
        let mut measurement = Measurement { ages, first_expiry: None, has_hidden_entries: false };

        for prefix in self.gate.settings.prefixes() {
            let range = KeyRange::prefix(prefix);
            let mut query = RangeQuery { projection: Projection::Header, ..RangeQuery::of(range) };
            loop {
                let mut page = self.service.read_cache_page(&query).await?;
                let next = page.page.next.take();
                self.visit(page, cutoff.as_mut(), &mut measurement).await?;
                self.regulate();

                if next.is_none() {
                    break;
                }
                if next <= query.after {
                    return Err(ServiceError::unexpected_outcome());
                }
                query.after = next;
            }
        }
        Ok(measurement)
    }

    /// Evicts the entries of a page that `cutoff` selects, and measures the others.
    async fn visit(
        &mut self,
        CachePage { page, sizes, has_hidden_entries }: CachePage,
        mut cutoff: Option<&mut AgeCutoff>,
        measurement: &mut Measurement,
    ) -> Result<(), ServiceError> {
        let mut victims = Vec::new();
        let mut victim_bytes = 0;
        measurement.has_hidden_entries |= has_hidden_entries;
        let now = self.service.store_clock();

        for (entry, bytes) in page.entries.into_iter().zip(sizes) {
            self.read_bytes += bytes;
            let header = entry.header;
            let written_at = plausible_time(header.updated_at, now);
            if cutoff.as_mut().is_some_and(|cutoff| cutoff.selects(written_at, bytes)) {
                victims.push(entry);
                victim_bytes += bytes;
            } else {
                measurement.ages.add(written_at, bytes);
                let expiries = measurement.first_expiry.into_iter().chain(header.expires_at);
                measurement.first_expiry = expiries.min();
            }
        }

        // Only the leader's settings may decide what is deleted.
        if !self.service.store.may_collect_garbage() {
            return Err(RejectionReason::NoLeader.into());
        }
        let count = |keys| {
            self.gate.evicted_keys.fetch_add(keys, Ordering::Relaxed);
            counter!(EVICTED_KEYS).increment(keys);
        };
        self.service.delete_unchanged(&victims, page.applied, count).await?;
        self.service.expire_names_of(&victims).await;
        self.evicted_bytes += victim_bytes;
        Ok(())
    }
}

/// An entry from the future was written before the store clock was set back, so it is older than every
/// entry that has been written since.
fn plausible_time(updated_at: Timestamp, now: Timestamp) -> Timestamp {
    let ahead_micros = updated_at.as_micros().saturating_sub(now.as_micros());
    if ahead_micros > CLOCK_TOLERANCE_MICROS { Timestamp::ZERO } else { updated_at }
}

fn written_bytes(gate: &CacheGate) -> WrittenBytes {
    WrittenBytes { cache: gate.cache_writes.written(), durable: gate.durable_writes.written() }
}
