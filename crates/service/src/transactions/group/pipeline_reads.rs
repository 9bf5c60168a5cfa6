//! Reads the keys of a pipeline, and fails with [`StoreError::TooLarge`] before their values can
//! use up the memory budget. The caller then splits the pipeline.
//!
//! Values in local memory are read one at a time, which is fastest, and their sizes are added up
//! here. The other values are read with `Store::read_many`, which has its own size limit.

use std::task::Poll;

use futures_util::{future::join_all, poll};
use kvstore_storage::{Reservation, Store, StoreError};
use kvstore_types::{
    Consistency, Entry, Key, Projection,
    limits::{PAGE_BYTES_MAX, READ_KEYS_MAX},
};

use crate::transactions::concurrent_reads::read_concurrently;

/// Passes each key's entry to `on_entry`, in any order. Keys whose values are needed must come
/// first. Returns the reservations of the values that do not carry their own.
pub(super) async fn read_limited(
    store: &dyn Store,
    keys: &[(&Key, Projection)],
    mut consistency: Consistency,
    mut on_entry: impl FnMut(&Key, Option<Entry>),
    budget_bytes: u64,
) -> Result<Vec<Reservation>, StoreError> {
    let value_count = keys.partition_point(|(_, projection)| *projection == Projection::Full);
    let (mut value_keys, header_keys) = keys.split_at(value_count);

    // A single value is already bounded by the maximum value size, so it needs no further limit.
    if value_keys.len() < 2 {
        read_concurrently(store, keys, consistency, on_entry).await?;
        return Ok(Vec::new());
    }

    // Only PostgreSQL lacks a store-wide order, and only there is the data on another server.
    let has_local_data = store.capabilities().store_wide_order;
    if has_local_data {
        let limit = (PAGE_BYTES_MAX as u64).min(budget_bytes / 4);
        value_keys =
            read_while_in_memory(store, value_keys, consistency, &mut on_entry, limit).await?;
        // Those reads have brought the local data up to date.
        consistency = Consistency::Stale;
    }

    read_values_and_headers(store, value_keys, header_keys, consistency, on_entry).await
}

/// Reads keys one at a time until a read has needed the disk, and returns the keys that are left.
/// Fails if the values exceed `limit` bytes and another key would have to be read.
async fn read_while_in_memory<'a>(
    store: &dyn Store,
    mut keys: &'a [(&'a Key, Projection)],
    mut consistency: Consistency,
    on_entry: &mut impl FnMut(&Key, Option<Entry>),
    limit: u64,
) -> Result<&'a [(&'a Key, Projection)], StoreError> {
    let mut bytes = 0;
    while let Some((key, projection)) = keys.split_off_first() {
        if bytes > limit {
            return Err(StoreError::TooLarge { limit });
        }

        let mut read = store.start_read(key, *projection, consistency);
        let first_poll = poll!(&mut read);
        // A linearizable read may also wait for the cluster, but a stale one only for the disk.
        let needs_disk = first_poll.is_pending() && consistency == Consistency::Stale;
        let entry = match first_poll {
            Poll::Ready(result) => result?,
            Poll::Pending => read.await?,
        };

        bytes += entry.as_ref().map_or(0, |entry| entry.header.value_len);
        on_entry(key, entry);
        if needs_disk {
            break;
        }

        // The first read has brought the local data up to date.
        consistency = Consistency::Stale;
    }
    Ok(keys)
}

/// Reads the values in chunks, and the headers at the same time.
async fn read_values_and_headers(
    store: &dyn Store,
    value_keys: &[(&Key, Projection)],
    header_keys: &[(&Key, Projection)],
    consistency: Consistency,
    mut on_entry: impl FnMut(&Key, Option<Entry>),
) -> Result<Vec<Reservation>, StoreError> {
    let value_keys: Vec<Key> = value_keys.iter().map(|(key, _)| (*key).clone()).collect();
    let value_reads =
        value_keys.chunks(READ_KEYS_MAX).map(|keys| store.read_many(keys, consistency));
    let (value_results, header_result) = tokio::join!(
        join_all(value_reads),
        read_concurrently(store, header_keys, consistency, &mut on_entry),
    );

    let mut reservations = Vec::new();
    for (keys, result) in value_keys.chunks(READ_KEYS_MAX).zip(value_results) {
        let read = result?;
        for (key, entry) in keys.iter().zip(read.value) {
            on_entry(key, entry);
        }
        reservations.push(read.reservation);
    }

    header_result?;
    Ok(reservations)
}
