//! Defines `StoreSnapshot`, for reads whose keys are not known in advance.

use async_trait::async_trait;
use kvstore_types::{Entry, Key, Page, RangeQuery, Timestamp};

use crate::{error::StoreError, memory::budget::ReservedRead};

/// How long a [`StoreSnapshot`] is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotKind {
    /// It can hold a database connection that other requests need, so it must not be kept while
    /// waiting for a client.
    Brief,
    /// It may be kept while waiting for a client, and always has a [time](StoreSnapshot::time) (C40).
    /// The caller must limit the number of such snapshots.
    Lasting,
}

/// One state of a store, which later writes do not change (C35).
#[async_trait]
pub trait StoreSnapshot: Send + Sync {
    /// Returns the time by which all reads judge expiry, or `None` if each read uses the store clock.
    fn time(&self) -> Option<Timestamp>;

    /// Returns the entries in the order of `keys`.
    async fn read_many(&self, keys: &[Key])
    -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError>;

    /// See [`Store::read_values_and_headers`](crate::Store::read_values_and_headers).
    async fn read_values_and_headers(
        &self,
        keys: &[Key],
        _value_count: usize,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        self.read_many(keys).await
    }

    /// Reads one page of a range. It may have small values although only headers were requested.
    async fn read_range(&self, scan: &RangeQuery) -> Result<ReservedRead<Page>, StoreError>;
}
