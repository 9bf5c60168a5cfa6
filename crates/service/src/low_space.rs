//! Decides which writes may continue after the store has started to reject new data.
//!
//! The store itself then accepts only deletes. However, a pop rewrites pages, and the workers of a
//! job queue also store locks and results. A rejected batch is therefore compared with the stored
//! entries, and submitted again if it helps to remove data. This costs nothing while there is space.

mod sidekiq;

use std::sync::atomic::{AtomicI64, Ordering};

use kvstore_storage::{Store, StoreError};
use kvstore_types::{
    CollectionKind, Condition, Consistency, Edit, Item, MediaType, Mutation, Projection, Timestamp,
    WriteBatch,
};

use crate::{
    collections::{CollectionSize, is_part},
    limits::{
        LEASE_BYTES_MAX, LEASE_SECONDS_MAX, WORKER_FREE_BYTES_MIN, WORKER_GROWTH_BYTES_MAX,
        WORKER_RECORD_BYTES_MAX,
    },
    messages,
};

/// The approximate size of an entry's metadata.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

#[derive(Default)]
pub(crate) struct LowSpacePolicy {
    /// The bytes that worker records have added, less the bytes that removals have freed since.
    record_bytes: AtomicI64,
}

impl LowSpacePolicy {
    /// Returns whether a batch that the store rejected may use the space below the floor.
    pub(crate) async fn admits(
        &self,
        store: &dyn Store,
        batch: &WriteBatch,
        now: Timestamp,
    ) -> Result<bool, StoreError> {
        let Some(free_bytes) = store.status().disk_free_bytes else { return Ok(false) };
        let (mut changes, mut consistency) = (Vec::new(), Consistency::Linearizable);
        // The head of a collection accounts for its parts.
        for item in batch.items().iter().filter(|item| !is_part(item.key.as_str())) {
            match KeyChange::read(store, item, consistency, now).await? {
                Comparison::Changed(change) => changes.push(change),
                Comparison::Unchanged => {}
                // The batch will fail its condition, which lets a transaction run again.
                Comparison::Outdated => return Ok(true),
            }
            consistency = Consistency::Stale;
        }
        let growth: i64 = changes.iter().map(KeyChange::growth).sum();
        if growth < 0 {
            self.add_record_bytes(growth);
            return Ok(true);
        }
        let is_small_step = growth <= WORKER_GROWTH_BYTES_MAX
            && (changes.iter().any(KeyChange::takes_job)
                || changes.iter().all(|change| change.is_lease || change.is_message));
        let is_record = is_worker_record(&changes)
            || changes.iter().all(|change| change.after.kind.is_some())
                && sidekiq::puts_job_back(batch, now);
        Ok(free_bytes >= WORKER_FREE_BYTES_MIN
            && (is_small_step || is_record && self.add_record_bytes(growth)))
    }

    /// Returns `false` without adding anything if the limit has already been reached.
    fn add_record_bytes(&self, growth: i64) -> bool {
        let add = |bytes: i64| {
            (growth <= 0 || bytes < WORKER_RECORD_BYTES_MAX).then(|| (bytes + growth).max(0))
        };
        self.record_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }
}

/// Returns whether the changes look like something that a worker stores apart from taking a job.
/// Celery, for example, loses a job if it cannot record that job after popping it.
fn is_worker_record(changes: &[KeyChange]) -> bool {
    let all = |test: fn(&KeyChange) -> bool| changes.iter().all(test);
    let is_sorted_set = |change: &KeyChange| change.after.kind == Some(CollectionKind::SortedSet);
    let is_job_in_progress = matches!(changes, [a, b]
        if is_sorted_set(a) && b.after.is_hash || a.after.is_hash && is_sorted_set(b));
    // BullMQ takes a lease in the same script that registers its active jobs.
    let is_registration = all(|change| change.after.is_small_set || change.is_lease);
    let is_published_result =
        all(|change| change.expires) && changes.iter().any(|change| change.is_message);
    is_job_in_progress || is_registration || is_published_result
}

enum Comparison {
    Changed(KeyChange),
    /// The value stays the same, although its expiry may change.
    Unchanged,
    Outdated,
}

struct KeyChange {
    before: KeyContents,
    after: KeyContents,
    expires: bool,
    /// Whether this is a conditional write of a small value that expires soon.
    is_lease: bool,
    is_message: bool,
}

/// The size and type of a value. The default stands for a missing key.
#[derive(Clone, Copy, Default)]
struct KeyContents {
    bytes: u64,
    /// The number of elements, which is 1 for a plain value.
    length: u64,
    kind: Option<CollectionKind>,
    is_hash: bool,
    /// Whether this is a set or a sorted set that fits in one entry.
    is_small_set: bool,
}

impl KeyContents {
    /// `value` is needed only for a collection.
    fn new(item: &Item, media_type: Option<&MediaType>, value_len: u64, value: &[u8]) -> Self {
        let kind = CollectionKind::of(media_type);
        let size = kind.and_then(|kind| CollectionSize::of_head(kind, value));
        let size = size.unwrap_or(CollectionSize { length: 1, bytes: value_len, is_paged: false });
        Self {
            bytes: ENTRY_OVERHEAD_BYTES
                + item.key.as_bytes().len() as u64
                + size.bytes
                + size.length,
            length: size.length,
            kind,
            // A small hash is stored as a JSON object.
            is_hash: kind.map_or(value.starts_with(b"{"), |kind| kind == CollectionKind::Hash),
            is_small_set: matches!(kind, Some(CollectionKind::Set | CollectionKind::SortedSet))
                && !size.is_paged,
        }
    }
}

impl KeyChange {
    async fn read(
        store: &dyn Store,
        item: &Item,
        consistency: Consistency,
        now: Timestamp,
    ) -> Result<Comparison, StoreError> {
        let mut stored = store.read(&item.key, Projection::Header, consistency).await?;
        let (value, expires_at) = match &item.mutation {
            Mutation::Put { value, ttl } => (Some(value), ttl.map(|ttl| ttl.expires_at(now))),
            Mutation::Update { value } => {
                (Some(value), stored.as_ref().and_then(|entry| entry.header.expires_at))
            }
            _ => (None, None),
        };
        // A transaction changes an expiry by writing the same value again.
        let may_be_same = |length| {
            item.condition.is_some() && value.is_some_and(|value| value.len() as u64 == length)
        };
        if stored.as_ref().is_some_and(|entry| {
            CollectionKind::of(entry.media_type.as_ref()).is_some()
                || may_be_same(entry.header.value_len)
        }) {
            stored = store.read(&item.key, Projection::Full, Consistency::Stale).await?;
        }
        // A client could name a future revision, so only an earlier one proves a conflict.
        if let Some(Condition::Revision(revision)) = item.condition
            && revision <= store.applied_revision()
            && stored.as_ref().is_none_or(|entry| entry.header.revision > revision)
        {
            return Ok(Comparison::Outdated);
        }
        let old_value = stored.as_ref().and_then(|entry| entry.value.as_deref());
        let before = stored.as_ref().map_or_else(KeyContents::default, |entry| {
            let (media_type, length) = (entry.media_type.as_ref(), entry.header.value_len);
            KeyContents::new(item, media_type, length, old_value.unwrap_or_default())
        });
        let after = match &item.mutation {
            Mutation::Check => return Ok(Comparison::Unchanged),
            Mutation::Delete if stored.is_none() => return Ok(Comparison::Unchanged),
            Mutation::Delete => KeyContents::default(),
            Mutation::Put { value, .. } | Mutation::Update { value } => {
                if old_value == Some(&*value.bytes) {
                    return Ok(Comparison::Unchanged);
                }
                KeyContents::new(item, value.media_type.as_ref(), value.len() as u64, &value.bytes)
            }
            Mutation::Patch(patch) => match &patch.edit {
                Edit::Keep => return Ok(Comparison::Unchanged),
                Edit::Merge(text) => {
                    KeyContents::new(item, None, before.bytes + text.len() as u64, &[])
                }
                _ => KeyContents::new(item, None, before.bytes, &[]),
            },
        };
        Ok(Comparison::Changed(Self {
            before,
            after,
            expires: expires_at.is_some(),
            is_lease: item.condition.is_some()
                && after.kind.is_none()
                && value.is_some_and(|value| value.len() <= LEASE_BYTES_MAX)
                && expires_at.is_some_and(|at| at <= now.plus_seconds(LEASE_SECONDS_MAX)),
            is_message: messages::is_reserved(item.key.as_str()),
        }))
    }

    const fn growth(&self) -> i64 {
        self.after.bytes.cast_signed() - self.before.bytes.cast_signed()
    }

    /// Returns whether a key or an element is removed. Streams do not count, because producers trim
    /// them while they add jobs.
    fn takes_job(&self) -> bool {
        self.after.length < self.before.length && self.before.kind != Some(CollectionKind::Stream)
    }
}
