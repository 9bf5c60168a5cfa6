//! The key counts for `INFO`. The store does not maintain a count, and clients send `INFO` whenever
//! they connect, so the keys are counted in the background and the result is cached. The more keys
//! there are, the longer the result is cached. A count is never published before it is complete.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_service::{Caller, Permission, ResourceDemand, Service, Session};
use kvstore_types::{
    CollectionKind, Entry, MediaType, Page, Projection, RangeQuery, limits::PAGE_ENTRIES_MAX,
};
use parking_lot::Mutex;
use tokio::{sync::watch, time::sleep};

use crate::{
    data::{databases::DatabaseNumber, listing::KeyListing},
    error::{ABANDONED, CommandError},
    limits::{DATABASES, LISTING_TIME_MAX},
    node::lru_cache::LruCache,
};

/// The maximum number of cached estimates. Callers with different prefixes see different counts, so
/// each set of prefixes has its own estimate.
const ESTIMATES_MAX: usize = 64;
/// If there are fewer keys than this, they are recounted for each `INFO`.
const ALWAYS_RECOUNT_BELOW: usize = 2_000;
/// How long `INFO` waits for a count that is expected to be fast.
const WAIT_MAX: Duration = Duration::from_millis(250);
/// A large count is cached for this many times its duration, so that the average cost of polling
/// does not grow with the data.
const REUSE_FACTOR: u32 = 1_000;
/// The limit on that caching time for each counted key, because a stall can make even a small count
/// slow.
const REUSE_PER_KEY_MAX: Duration = Duration::from_millis(1);
/// Despite that limit, a large count is cached for at least this many times its duration, which
/// limits the load to 5% of one thread.
const REUSE_FACTOR_MIN: u32 = 20;
/// The longest pause after a page, and the pause before a page that has failed is read again.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A count that has already taken long reads a page again this many times after a temporary error.
const PAGE_RETRIES_MAX: u32 = 30;

/// The number of keys in one database.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct KeyCount {
    pub(crate) keys: usize,
    pub(crate) expiring: usize,
    /// The hashes that may have field TTLs. This includes every paged hash, because only its value
    /// would show that it has none. Migration tools skip field TTLs if the number is 0.
    pub(crate) with_field_ttls: usize,
}

impl KeyCount {
    pub(crate) fn add(&mut self, media_type: Option<&MediaType>, has_ttl: bool) {
        self.keys += 1;
        if has_ttl {
            self.expiring += 1;
        }
        if CollectionKind::of(media_type) == Some(CollectionKind::Hash) {
            self.with_field_ttls += 1;
        }
    }
}

pub(crate) type DatabaseKeyCounts = [KeyCount; DATABASES as usize];

#[derive(Default)]
struct KeyCountEstimate {
    /// The result of the last complete count.
    counts: Option<DatabaseKeyCounts>,
    is_counting: bool,
    /// The time at which the next count is due, or `None` if it is due at once.
    next_count: Option<Instant>,
    /// Whether the running or the last count took longer than `WAIT_MAX`.
    is_slow: bool,
    /// Whether a command would probably run out of time if it counted the keys itself.
    is_too_large: bool,
}

impl KeyCountEstimate {
    /// Returns whether the caller must start a count.
    fn start_count_if_due(&mut self) -> bool {
        let is_fresh = self.next_count.is_some_and(|at| Instant::now() < at);
        if self.is_counting || is_fresh {
            return false;
        }

        self.is_counting = true;
        true
    }

    fn total_keys(&self) -> usize {
        self.counts.iter().flatten().map(|count| count.keys).sum()
    }

    /// Ends a count that has worked for `duration`. `INFO` must work while the store is failing, so
    /// a count without a result keeps the previous one.
    fn finish_count(&mut self, counts: Option<DatabaseKeyCounts>, duration: Duration) {
        if counts.is_some() {
            self.counts = counts;
            self.is_too_large = duration > LISTING_TIME_MAX / 2;
        }
        self.is_slow = duration > WAIT_MAX;
        self.next_count = Some(Instant::now() + reuse_time(self.total_keys(), duration));
        self.is_counting = false;
    }
}

pub(crate) struct Keyspace {
    /// The estimates, by the key prefixes that their callers may read. Each estimate is in a watch
    /// channel, so that `INFO` can wait for the task that counts.
    estimates: Mutex<LruCache<Vec<String>, watch::Sender<KeyCountEstimate>>>,
    /// Slow counts take turns, so that together they use at most half of one thread.
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Default for Keyspace {
    fn default() -> Self {
        // Only the number of estimates is limited, so `estimate` inserts each with a size of 0.
        let bytes_max = usize::MAX;
        Self {
            estimates: Mutex::new(LruCache::new(ESTIMATES_MAX, bytes_max)),
            turn: Arc::default(),
        }
    }
}

impl Keyspace {
    /// Returns the latest counts of the keys that the caller may read, or `None` until the first
    /// count is complete.
    pub(crate) fn counts(&self, caller: &Caller) -> Option<DatabaseKeyCounts> {
        match self.estimate(caller) {
            Some(estimate) => estimate.borrow().counts,
            None => Some(DatabaseKeyCounts::default()),
        }
    }

    /// Returns whether the caller's keys can only be counted in the background.
    pub(crate) fn is_too_large(&self, caller: &Caller) -> bool {
        self.estimate(caller).is_some_and(|estimate| estimate.borrow().is_too_large)
    }

    /// Records that a command has run out of time while it counted keys.
    pub(crate) fn record_timeout(&self, caller: &Caller) {
        let Some(estimate) = self.estimate(caller) else { return };
        estimate.send_modify(|estimate| {
            // The last count is from a time when the store was much smaller.
            if !estimate.is_too_large {
                estimate.counts = None;
                estimate.next_count = None;
            }
            estimate.is_too_large = true;
        });
    }

    /// Drops the caller's counts if a flush has deleted most of those keys. A running count then
    /// stops, and the next `INFO` starts a new one.
    pub(crate) fn forget_if_emptied(&self, caller: &Caller, deleted_keys: usize) {
        let Some(prefixes) = readable_prefixes(caller) else { return };
        let mut estimates = self.estimates.lock();
        let Some(estimate) = estimates.get(&prefixes) else { return };

        let counted_keys = estimate.borrow().total_keys();
        if counted_keys > 0 && deleted_keys > counted_keys / 2 {
            estimates.remove(&prefixes);
        }
    }

    /// Starts a new count if one is due, and waits briefly for it unless it is known to be slow.
    pub(crate) async fn refresh(&self, service: &Service, caller: &Arc<Caller>) {
        let Some(estimate) = self.estimate(caller) else { return };

        // Checking and setting `is_counting` in one step lets only one caller start the count.
        let is_due = estimate.send_if_modified(KeyCountEstimate::start_count_if_due);
        if is_due {
            let count = BackgroundCount {
                estimate: estimate.clone(),
                turn: Arc::clone(&self.turn),
                duration: Duration::ZERO,
            };
            let counting = count.run(service.clone(), Arc::clone(caller));
            tokio::spawn(service.stopping().clone().run_until_cancelled_owned(counting));
        }

        let mut changes = estimate.subscribe();
        let counted = changes.wait_for(|estimate| !estimate.is_counting || estimate.is_slow);
        let _ = tokio::time::timeout(WAIT_MAX, counted).await;
    }

    fn estimate(&self, caller: &Caller) -> Option<watch::Sender<KeyCountEstimate>> {
        let prefixes = readable_prefixes(caller)?;
        let mut estimates = self.estimates.lock();
        if let Some(estimate) = estimates.get(&prefixes) {
            return Some(estimate);
        }

        let estimate = watch::Sender::default();
        estimates.insert(prefixes, estimate.clone(), 0);
        Some(estimate)
    }
}

/// Returns `None` if the caller may read no keys.
fn readable_prefixes(caller: &Caller) -> Option<Vec<String>> {
    Some(caller.prefixes(Permission::Read).ok()?.into_iter().map(Into::into).collect())
}

/// Returns how long the count of `keys` keys is cached if it took `duration`.
fn reuse_time(keys: usize, duration: Duration) -> Duration {
    if duration <= WAIT_MAX && keys < ALWAYS_RECOUNT_BELOW {
        return Duration::ZERO;
    }

    let preferred = duration * REUSE_FACTOR;
    let longest = REUSE_PER_KEY_MAX * keys.try_into().unwrap_or(u32::MAX);
    let shortest = duration * REUSE_FACTOR_MIN;
    preferred.min(longest).max(shortest)
}

/// One count of the keys of all databases. It has no time limit.
struct BackgroundCount {
    estimate: watch::Sender<KeyCountEstimate>,
    turn: Arc<tokio::sync::Mutex<()>>,
    /// The time spent so far, without the pauses.
    duration: Duration,
}

impl BackgroundCount {
    async fn run(mut self, service: Service, caller: Arc<Caller>) {
        let counts = self.count(&service, &caller).await.ok();
        self.estimate.send_modify(|estimate| estimate.finish_count(counts, self.duration));
    }

    async fn count(
        &mut self,
        service: &Service,
        caller: &Caller,
    ) -> Result<DatabaseKeyCounts, CommandError> {
        // The count is not a command, so it does not count against the token's rate limit.
        let metered_commands = 0;
        let (session, _) = service.enter_run(caller, metered_commands, ResourceDemand::Control)?;
        let mut listing = KeyListing::all_databases(caller)?;
        let mut counts = DatabaseKeyCounts::default();

        while let Some(query) = listing.query(PAGE_ENTRIES_MAX, Projection::Header) {
            let is_still_cached = self.estimate.sender_count() > 1;
            if !is_still_cached {
                return Err(ABANDONED);
            }

            let turn = Arc::clone(&self.turn);
            let _turn = if self.is_slow() { Some(turn.lock_owned().await) } else { None };

            let duration_before = self.duration;
            let page = self.read_page(&session, &query).await?;
            for entry in page.entries {
                count_entry(&mut counts, &entry);
            }
            listing.advance(page.next)?;

            if self.is_slow() {
                self.estimate.send_modify(|estimate| estimate.is_slow = true);
                sleep((self.duration - duration_before).min(PAUSE_MAX)).await;
            }
        }
        Ok(counts)
    }

    async fn read_page(
        &mut self,
        session: &Session<'_>,
        query: &RangeQuery,
    ) -> Result<Page, CommandError> {
        // A short count can simply be repeated for the next `INFO`.
        let mut retries = if self.is_slow() { PAGE_RETRIES_MAX } else { 0 };
        loop {
            let started = Instant::now();
            let result = session.read_stored_range(query).await;
            self.duration += started.elapsed();

            match result {
                Err(error) if error.is_retryable() && retries > 0 => retries -= 1,
                result => return Ok(result?.value),
            }
            sleep(PAUSE_MAX).await;
        }
    }

    fn is_slow(&self) -> bool {
        self.duration > WAIT_MAX
    }
}

fn count_entry(counts: &mut DatabaseKeyCounts, entry: &Entry) {
    let key = entry.key.as_str();
    let database = DatabaseNumber::containing(key);
    // Listings skip a key such as `db1:`, whose name in its database would be empty.
    if key == database.prefix() {
        return;
    }

    if let Some(count) = counts.get_mut(usize::from(database.number())) {
        count.add(entry.media_type.as_ref(), entry.header.expires_at.is_some());
    }
}
