//! Reads keys that need no common snapshot, without a round trip for each of them.
//!
//! A store with `store_wide_order` is embedded or a cluster node, so it has its data locally. On a
//! cluster node, a linearizable read first waits for a *read barrier*, which brings that data up to
//! date. Only the first read needs to wait, so the later ones use `Consistency::Stale`.

use std::task::Poll;

use futures_util::{FutureExt, future::join_all, poll};
use kvstore_storage::{Reservation, Store, StoreError};
use kvstore_types::{
    Consistency, Entry, Key, Projection,
    limits::{PAGE_BYTES_MAX, READ_KEYS_MAX},
};

use crate::limits::TRANSACTION_READS_MAX;

/// Passes each key's entry to `found`, in any order. Most reads finish when they are first polled,
/// so only the others pay for being joined.
pub(super) async fn read_concurrently(
    store: &dyn Store,
    mut keys: &[(&Key, Projection)],
    mut consistency: Consistency,
    mut found: impl FnMut(&Key, Option<Entry>),
) -> Result<(), StoreError> {
    // After one read barrier, a cluster node's own data is recent enough.
    if store.capabilities().store_wide_order
        && let Some((key, projection)) = keys.split_off_first()
    {
        found(key, store.start_read(key, *projection, consistency).await?);
        consistency = Consistency::Stale;
    }

    for chunk in keys.chunks(TRANSACTION_READS_MAX) {
        let mut pending = Vec::new();
        let mut first_error = None;
        for (key, projection) in chunk {
            let mut read = store.start_read(key, *projection, consistency);
            match poll!(&mut read) {
                Poll::Ready(Ok(entry)) => found(key, entry),
                Poll::Ready(Err(error)) => first_error = first_error.or(Some(error)),
                Poll::Pending => pending.push(read.map(move |result| (key, result))),
            }
        }

        // Wait for all reads even after an error. An abandoned read would still hold its memory
        // when the jobs are retried separately.
        for (key, result) in join_all(pending).await {
            match result {
                Ok(entry) => found(key, entry),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }

        if let Some(error) = first_error {
            return Err(error);
        }
    }
    Ok(())
}

/// Like [`read_concurrently`], but fails with [`StoreError::TooLarge`] before the values can use up
/// the memory budget. Keys whose values are needed must come first. Returns the reservations of
/// the values that do not carry their own.
pub(super) async fn read_limited(
    store: &dyn Store,
    keys: &[(&Key, Projection)],
    mut consistency: Consistency,
    mut found: impl FnMut(&Key, Option<Entry>),
    budget_bytes: u64,
) -> Result<Vec<Reservation>, StoreError> {
    let value_count = keys.partition_point(|(_, projection)| *projection == Projection::Full);
    let (mut values, headers) = keys.split_at(value_count);
    // A single value is already bounded by the maximum value size, so it needs no further limit.
    if value_count < 2 {
        read_concurrently(store, keys, consistency, found).await?;
        return Ok(Vec::new());
    }

    // Single reads are the fastest for as long as the values are in local memory.
    if store.capabilities().store_wide_order {
        let limit = (PAGE_BYTES_MAX as u64).min(budget_bytes / 4);
        let read_count =
            read_while_in_memory(store, values, consistency, &mut found, limit).await?;
        (_, values) = values.split_at(read_count);
        consistency = Consistency::Stale;
    }

    // The remaining values are read in chunks, because the store limits the size of such a read.
    let value_keys: Vec<Key> = values.iter().map(|(key, _)| (*key).clone()).collect();
    let reads = value_keys.chunks(READ_KEYS_MAX).map(|keys| store.read_many(keys, consistency));
    let (results, headers_read) =
        tokio::join!(join_all(reads), read_concurrently(store, headers, consistency, &mut found));

    let mut reservations = Vec::new();
    for (keys, read) in value_keys.chunks(READ_KEYS_MAX).zip(results) {
        let read = read?;
        for (key, entry) in keys.iter().zip(read.value) {
            found(key, entry);
        }
        reservations.push(read.reservation);
    }

    headers_read?;
    Ok(reservations)
}

/// Reads keys one at a time, up to and including the first key that needs the disk, and returns
/// their number. Fails if the values exceed `limit` bytes and another key would have to be read.
async fn read_while_in_memory(
    store: &dyn Store,
    keys: &[(&Key, Projection)],
    mut consistency: Consistency,
    found: &mut impl FnMut(&Key, Option<Entry>),
    limit: u64,
) -> Result<usize, StoreError> {
    let mut read_count = 0;
    let mut bytes = 0;
    for (key, projection) in keys {
        if bytes > limit {
            return Err(StoreError::TooLarge { limit });
        }

        let mut read = store.start_read(key, *projection, consistency);
        let mut needs_disk = false;
        let entry = match poll!(&mut read) {
            Poll::Ready(entry) => entry?,
            Poll::Pending => {
                // A stale read waits only for the disk, but a linearizable read may just be
                // waiting for the read barrier.
                needs_disk = consistency == Consistency::Stale;
                read.await?
            }
        };

        bytes += entry.as_ref().map_or(0, |entry| entry.header.value_len);
        found(key, entry);
        read_count += 1;
        if needs_disk {
            break;
        }

        // After one read barrier, a cluster node's own data is recent enough.
        consistency = Consistency::Stale;
    }
    Ok(read_count)
}
