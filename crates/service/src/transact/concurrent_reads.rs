//! Reads keys that need no common snapshot, without a round trip for each of them.

use std::task::Poll;

use futures_util::{FutureExt, future::join_all, poll};
use kvstore_storage::{Store, StoreError};
use kvstore_types::{Consistency, Entry, Key, Projection};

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
        found(key, store.read(key, *projection, consistency).await?);
        consistency = Consistency::Stale;
    }
    for keys in keys.chunks(TRANSACTION_READS_MAX) {
        let (mut pending, mut result) = (Vec::new(), Ok(()));
        for (key, projection) in keys {
            let mut read = store.read(key, *projection, consistency);
            match poll!(&mut read) {
                Poll::Ready(entry) => result = result.and(entry.map(|entry| found(key, entry))),
                Poll::Pending => pending.push(read.map(move |entry| (key, entry))),
            }
        }
        // Wait for all reads even after an error. An abandoned read would still hold its memory
        // when the jobs are retried separately.
        for (key, entry) in join_all(pending).await {
            result = result.and(entry.map(|entry| found(key, entry)));
        }
        result?;
    }
    Ok(())
}
