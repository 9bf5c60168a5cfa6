//! Estimated key counts for `INFO` and `INFO ALL`. The store does not maintain a count, and
//! clients send `INFO` whenever they connect, so the keys are counted in the background and the
//! result is cached. The more keys there are, the longer the result is cached.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_service::{Caller, Permission, ResourceDemand, Service};
use kvstore_types::{CollectionKind, Entry, MediaType, Projection, limits::PAGE_ENTRIES_MAX};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{
    data::{databases::DatabaseNumber, listing::KeyListing},
    error::CommandError,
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
    /// Until the first count is complete, this contains the partial result.
    counts: DatabaseKeyCounts,
    is_counting: bool,
    /// The time at which the next count is due, or `None` until the first count is complete.
    next_count: Option<Instant>,
    /// Whether the running or the last count took longer than `WAIT_MAX`.
    is_slow: bool,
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
}

/// The estimates, by the key prefixes that their callers may read. Each estimate is in a watch
/// channel, so that `INFO` can wait for the task that counts.
pub(crate) struct Keyspace(Mutex<LruCache<Vec<String>, watch::Sender<KeyCountEstimate>>>);

impl Default for Keyspace {
    fn default() -> Self {
        // Only the number of estimates is limited, so `estimate` inserts each with a size of 0.
        let bytes_max = usize::MAX;
        Self(Mutex::new(LruCache::new(ESTIMATES_MAX, bytes_max)))
    }
}

impl Keyspace {
    /// Returns the latest counts of the keys that the caller may read.
    pub(crate) fn counts(&self, caller: &Caller) -> DatabaseKeyCounts {
        self.estimate(caller).map(|estimate| estimate.borrow().counts).unwrap_or_default()
    }

    /// Starts a new count if one is due, and waits briefly for it unless it is known to be slow.
    pub(crate) async fn refresh(&self, service: &Service, caller: &Arc<Caller>) {
        let Some(estimate) = self.estimate(caller) else { return };

        // Checking and setting `is_counting` in one step lets only one caller start the count.
        let is_due = estimate.send_if_modified(KeyCountEstimate::start_count_if_due);
        if is_due {
            tokio::spawn(recount(service.clone(), Arc::clone(caller), estimate.clone()));
        }

        let mut changes = estimate.subscribe();
        let counted = changes.wait_for(|estimate| !estimate.is_counting || estimate.is_slow);
        let _ = tokio::time::timeout(WAIT_MAX, counted).await;
    }

    fn estimate(&self, caller: &Caller) -> Option<watch::Sender<KeyCountEstimate>> {
        let prefixes: Vec<String> =
            caller.prefixes(Permission::Read).ok()?.into_iter().map(Into::into).collect();
        let mut estimates = self.0.lock();
        if let Some(estimate) = estimates.get(&prefixes) {
            return Some(estimate);
        }

        let estimate = watch::Sender::default();
        estimates.insert(prefixes, estimate.clone(), 0);
        Some(estimate)
    }
}

async fn recount(service: Service, caller: Arc<Caller>, estimate: watch::Sender<KeyCountEstimate>) {
    let started = Instant::now();
    let counts = count(&service, &caller, &estimate, started).await;
    let duration = started.elapsed();

    estimate.send_modify(|estimate| {
        // `INFO` must work while the store is failing, so an error keeps the previous counts.
        estimate.counts = counts.unwrap_or(estimate.counts);
        estimate.is_slow = duration > WAIT_MAX;
        estimate.next_count = Some(Instant::now() + reuse_time(&estimate.counts, duration));
        estimate.is_counting = false;
    });
}

/// Returns how long counts are cached if it took `duration` to compute them.
fn reuse_time(counts: &DatabaseKeyCounts, duration: Duration) -> Duration {
    let keys: usize = counts.iter().map(|count| count.keys).sum();
    if duration <= WAIT_MAX && keys < ALWAYS_RECOUNT_BELOW {
        return Duration::ZERO;
    }

    let preferred = duration * REUSE_FACTOR;
    let longest = REUSE_PER_KEY_MAX * keys.try_into().unwrap_or(u32::MAX);
    let shortest = duration * REUSE_FACTOR_MIN;
    preferred.min(longest).max(shortest)
}

/// Counts the keys of all databases in one pass. If that takes too long, the result is a lower
/// bound.
async fn count(
    service: &Service,
    caller: &Caller,
    estimate: &watch::Sender<KeyCountEstimate>,
    started: Instant,
) -> Result<DatabaseKeyCounts, CommandError> {
    // The count is not a command, so it does not count against the token's rate limit.
    let metered_commands = 0;
    let (session, _) = service.enter_run(caller, metered_commands, ResourceDemand::Control)?;
    let mut listing = KeyListing::all_databases(caller)?;
    let mut counts = DatabaseKeyCounts::default();

    while let Some(query) = listing.query(PAGE_ENTRIES_MAX, Projection::Header)
        && started.elapsed() < LISTING_TIME_MAX
    {
        let page = session.read_stored_range(&query).await?.value;
        for entry in &page.entries {
            count_entry(&mut counts, entry);
        }
        listing.advance(page.next)?;

        estimate.send_modify(|estimate| {
            estimate.is_slow |= started.elapsed() > WAIT_MAX;
            let is_first_count = estimate.next_count.is_none();
            if is_first_count {
                estimate.counts = counts;
            }
        });
    }

    Ok(counts)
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
