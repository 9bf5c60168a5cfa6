//! Defines `StoreSnapshot`, for reads whose keys are not known in advance.

use async_trait::async_trait;
use kvstore_types::{Entry, Key, Page, RangeQuery};

use crate::{error::StoreError, memory::budget::ReservedRead};

/// One state of a store, which later writes do not change (C35). It can hold a database
/// connection, so it must not be kept while waiting for a client.
#[async_trait]
pub trait StoreSnapshot: Send + Sync {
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

    /// Reads one page of a range. Values above 4 KiB may be omitted.
    async fn read_range(&self, scan: &RangeQuery) -> Result<ReservedRead<Page>, StoreError>;
}
