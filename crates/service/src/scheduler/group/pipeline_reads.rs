//! Reads the keys of a pipeline, and fails with [`StoreError::TooLarge`] before their values can
//! use up the memory budget. The caller then splits the pipeline.

use futures_util::future::join_all;
use kvstore_storage::{Reservation, Store, StoreError};
use kvstore_structures::read_concurrently;
use kvstore_types::{Consistency, Entry, Key, Projection, limits::READ_KEYS_MAX};

/// Passes each key's entry to `on_entry`, in any order. Keys whose values are needed must come
/// first. Returns the reservations of the values that do not carry their own.
pub(super) async fn read_limited(
    store: &dyn Store,
    keys: &[(&Key, Projection)],
    consistency: Consistency,
    mut on_entry: impl FnMut(&Key, Option<Entry>),
) -> Result<Vec<Reservation>, StoreError> {
    let value_count = keys.partition_point(|(_, projection)| *projection == Projection::Full);
    let (value_keys, header_keys) = keys.split_at(value_count);

    // A single value is already bounded by the maximum value size, so it needs no further limit.
    if value_keys.len() < 2 {
        read_concurrently(store, keys, consistency, on_entry).await?;
        return Ok(Vec::new());
    }

    // Each call of `read_many` has a limit on its size. The headers are read at the same time.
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
