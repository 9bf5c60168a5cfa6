//! Records who has written to database 0, because a flush must not delete the keys of the REST API.
//!
//! A key does not show who has written it, so the store has two hidden markers, which are never
//! removed:
//!
//! - The *REST marker* is durable before the first REST request stores a key in database 0.
//! - The *Redis marker* says that database 0 was empty at some time. Any other write stores it first,
//!   if the database is still empty.
//!
//! With the Redis marker and without the REST marker, every key is from a Redis client. Keys of an
//! unknown origin leave neither marker. They come from a version without markers, or from an import
//! with metadata, which any other write would end.
//!
//! Each marker is a separate write, so it changes neither the outcome nor the request hash of the batch
//! that follows it.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};

use kvstore_storage::{Rejection, RejectionClass, SpaceClass, Store, StoreError};
use kvstore_structures::{
    PageSource, TransactionView, ViewError, messages,
    part_keys::{REDIS_MARKER_KEY, REST_MARKER_KEY, is_part},
    read_page_from,
};
use kvstore_types::{
    Condition, Consistency, Item, Key, KeyRange, Mutation, Projection, RangeQuery, Value,
    WriteBatch,
    redis_names::{database_prefix, split_database},
};

use crate::limits::{COLLECTOR_REST_FACTOR, UNMARKED_CHECK_INTERVAL};

/// Who has written the stored keys of database 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyWriters {
    OnlyRedis,
    IncludeRest,
    Unknown,
}

impl KeyWriters {
    /// Reads the markers. The transaction conflicts if one of them appears before its commit.
    ///
    /// # Errors
    /// Fails if the view cannot read them.
    pub fn read(view: &mut TransactionView) -> Result<Self, ViewError> {
        let has_rest = view.read_validated_part(&REST_MARKER_KEY)?.is_some();
        let has_redis = view.read_validated_part(&REDIS_MARKER_KEY)?.is_some();
        Ok(Self::of(has_rest, has_redis))
    }

    pub(crate) async fn read_from(store: &dyn Store) -> Result<Self, StoreError> {
        // The REST marker is read last, so that it cannot appear between the two reads unnoticed.
        let has_redis = exists(store, &REDIS_MARKER_KEY).await?;
        let has_rest = exists(store, &REST_MARKER_KEY).await?;
        Ok(Self::of(has_rest, has_redis))
    }

    const fn of(has_rest: bool, has_redis: bool) -> Self {
        match (has_rest, has_redis) {
            (true, _) => Self::IncludeRest,
            (false, true) => Self::OnlyRedis,
            (false, false) => Self::Unknown,
        }
    }
}

/// The markers that a node has seen. After that, a write only costs it one flag.
#[derive(Default)]
pub(crate) struct WriterMarkers {
    lacks_rest_marker: AtomicBool,
    lacks_both_markers: AtomicBool,
    /// If database 0 has keys of an unknown origin, the time from which a write checks that again.
    next_check: Mutex<Option<Instant>>,
}

impl WriterMarkers {
    /// Makes the following writes store the markers.
    pub(crate) fn enable(&self) {
        self.lacks_rest_marker.store(true, Ordering::Relaxed);
        self.lacks_both_markers.store(true, Ordering::Relaxed);
    }

    /// Returns whether [`Self::mark_rest`] must precede a REST request that stores these keys.
    #[inline]
    pub(crate) fn needs_rest_marker<'a>(&self, mut keys: impl Iterator<Item = &'a Key>) -> bool {
        self.lacks_rest_marker.load(Ordering::Relaxed) && keys.any(is_in_database_0)
    }

    pub(crate) async fn mark_rest(&self, store: &dyn Store) -> Result<(), StoreError> {
        if !is_stored_locally(store, &REST_MARKER_KEY).await {
            write_marker(store, &REST_MARKER_KEY).await?;
        }

        self.lacks_rest_marker.store(false, Ordering::Relaxed);
        self.lacks_both_markers.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Returns whether [`Self::mark_if_empty`] must precede a batch.
    #[inline]
    pub(crate) fn needs_check(&self, batch: &WriteBatch, class: SpaceClass) -> bool {
        self.lacks_both_markers.load(Ordering::Relaxed)
            && class != SpaceClass::Removal
            && stored_keys(batch).any(is_in_database_0)
            && self.claim_check()
    }

    /// Every write checks until the first check has ended. After that, one write checks at a time.
    fn claim_check(&self) -> bool {
        let mut next_check = self.next_check();
        let Some(due) = next_check.as_mut() else { return true };

        let now = Instant::now();
        let is_due = now >= *due;
        if is_due {
            *due = now + UNMARKED_CHECK_INTERVAL;
        }
        is_due
    }

    /// Stores the Redis marker if there is no marker yet and database 0 is empty.
    pub(crate) async fn mark_if_empty(&self, store: &dyn Store) -> Result<(), StoreError> {
        let started = Instant::now();
        let is_marked = is_stored_locally(store, &REDIS_MARKER_KEY).await
            || is_stored_locally(store, &REST_MARKER_KEY).await;

        if !is_marked && KeyWriters::read_from(store).await? == KeyWriters::Unknown {
            if has_keys(store).await? {
                let rest = UNMARKED_CHECK_INTERVAL.max(started.elapsed() * COLLECTOR_REST_FACTOR);
                *self.next_check() = Some(Instant::now() + rest);
                return Ok(());
            }
            write_marker(store, &REDIS_MARKER_KEY).await?;
        }

        self.lacks_both_markers.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Stores the Redis marker after a flush has deleted every earlier key of database 0. A busy
    /// database may never be seen empty.
    pub(crate) async fn mark_flushed(&self, store: &dyn Store) -> Result<(), StoreError> {
        if self.lacks_both_markers.load(Ordering::Relaxed)
            && KeyWriters::read_from(store).await? == KeyWriters::Unknown
        {
            write_marker(store, &REDIS_MARKER_KEY).await?;
        }
        Ok(())
    }

    fn next_check(&self) -> MutexGuard<'_, Option<Instant>> {
        self.next_check.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns whether an item gives its key a value, instead of deleting it or changing only its TTL.
pub(crate) fn stores_value(item: &Item) -> bool {
    match &item.mutation {
        Mutation::Put { .. } | Mutation::Update { .. } => true,
        Mutation::Patch(patch) => !patch.edit.keeps_value(),
        Mutation::Delete | Mutation::Check => false,
    }
}

pub(crate) fn stored_keys(batch: &WriteBatch) -> impl Iterator<Item = &Key> {
    batch.items().iter().filter(|item| stores_value(item)).map(|item| &item.key)
}

fn is_in_database_0(key: &Key) -> bool {
    let text = key.as_str();
    let is_hidden = is_part(text) || messages::is_reserved(text) || key.is_of_access_document();
    !is_hidden && split_database(text).0 == 0
}

async fn exists(store: &dyn Store, marker: &Key) -> Result<bool, StoreError> {
    Ok(store.read(marker, Projection::Header, Consistency::Linearizable).await?.is_some())
}

/// A marker is never removed, so a node that has it need not ask the leader.
async fn is_stored_locally(store: &dyn Store, marker: &Key) -> bool {
    matches!(store.read(marker, Projection::Header, Consistency::Stale).await, Ok(Some(_)))
}

async fn write_marker(store: &dyn Store, key: &Key) -> Result<(), StoreError> {
    let mutation = Mutation::Put { value: Value::default(), ttl: None };
    let item = Item { key: key.clone(), mutation, condition: Some(Condition::Absent) };

    // A nearly full disk must not reject the marker of a write that it would accept.
    match store.write_as(Arc::new(WriteBatch::one(item, None)), SpaceClass::Essential).await {
        Ok(_) => Ok(()),
        // The client's own write has not been submitted, so its outcome is known.
        Err(StoreError::Unknown(rejection)) => {
            Err(StoreError::Rejected(Rejection { class: RejectionClass::Unavailable, ..rejection }))
        }
        Err(error) => Err(error),
    }
}

/// Returns whether database 0 has a key, including one that only a wrong clock may be hiding.
async fn has_keys(store: &dyn Store) -> Result<bool, StoreError> {
    let first_of =
        |range| RangeQuery { limit: 1, projection: Projection::Header, ..RangeQuery::of(range) };
    let mut query = first_of(KeyRange::all());

    loop {
        let page = read_page_from(PageSource::Retained(store), &query).await?.value;
        match page.entries.first().map(|entry| split_database(entry.key.as_str()).0) {
            Some(0) => return Ok(true),
            Some(database) => query = first_of(keys_after(database)?),
            None if page.next > query.after => query.after = page.next,
            None => return Ok(page.next.is_some()),
        }
    }
}

/// Returns the keys that sort after those of a database other than 0.
fn keys_after(database: u8) -> Result<KeyRange, StoreError> {
    // The prefix ends with `:`, and `;` follows `:`.
    let first =
        database_prefix(database).and_then(|prefix| Key::new(&prefix.replace(':', ";")).ok());
    first
        .and_then(|first| KeyRange::all().starting_at(&first))
        .ok_or_else(|| StoreError::Read(format!("database {database} has no end")))
}
