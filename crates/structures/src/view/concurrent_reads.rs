//! Reads keys that need no common snapshot, without a round trip for each of them. Transactions use
//! this for the keys that they have declared, and to validate their reads.

use std::task::Poll;

use futures_util::{FutureExt, future::join_all, poll};
use kvstore_storage::{Store, StoreError};
use kvstore_types::{Consistency, Entry, Key, Projection};

use crate::limits::TRANSACTION_READS_MAX;

/// Passes each key's entry to `on_entry`, in any order.
pub async fn read_concurrently(
    store: &dyn Store,
    mut keys: &[(&Key, Projection)],
    mut consistency: Consistency,
    mut on_entry: impl FnMut(&Key, Option<Entry>),
) -> Result<(), StoreError> {
    // An embedded store or a cluster node has its data locally. The first read brings that data as
    // far up to date as `consistency` requires, so the other reads can use it without waiting.
    let has_local_data = store.capabilities().local_data;
    if has_local_data && let Some((key, projection)) = keys.split_off_first() {
        let entry = store.start_read(key, *projection, consistency).await?;
        on_entry(key, entry);
        consistency = Consistency::Stale;
    }

    for chunk in keys.chunks(TRANSACTION_READS_MAX) {
        read_chunk(store, chunk, consistency, &mut on_entry).await?;
    }
    Ok(())
}

/// Starts all reads, and waits for all of them even after an error. An abandoned read would still
/// hold its memory when the transaction is retried.
async fn read_chunk(
    store: &dyn Store,
    keys: &[(&Key, Projection)],
    consistency: Consistency,
    on_entry: &mut impl FnMut(&Key, Option<Entry>),
) -> Result<(), StoreError> {
    let mut first_error = None;

    // Most reads finish when they are first polled, so only the others pay for being joined.
    let mut unfinished = Vec::new();
    for (key, projection) in keys {
        let mut read = store.start_read(key, *projection, consistency);
        match poll!(&mut read) {
            Poll::Ready(Ok(entry)) => on_entry(key, entry),
            Poll::Ready(Err(error)) => first_error = first_error.or(Some(error)),
            Poll::Pending => unfinished.push(read.map(move |result| (key, result))),
        }
    }

    for (key, result) in join_all(unfinished).await {
        match result {
            Ok(entry) => on_entry(key, entry),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }

    match first_error {
        Some(error) => Err(error),
        None => Ok(()),
    }
}
