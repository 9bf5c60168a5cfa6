//! Sends the requests with which `--skip-unreadable` probes a store, and tells corrupt data from
//! other errors.

use kvstore_client::{Client, ClientError, ElementsResponse, PageQuery, RawPage};
use kvstore_types::Key;

use crate::retry::OutageTracker;

pub(super) struct ProbeReader {
    pub(super) client: Client,
    pub(super) outage: OutageTracker,
}

impl ProbeReader {
    /// Returns the first page that has entries, or `None` at the end of the range.
    pub(super) async fn first_entries(
        &self,
        query: &PageQuery,
        limit: usize,
    ) -> Result<Option<RawPage>, ClientError> {
        self.outage
            .retry(|| async {
                let mut pages = self.client.pages(query);
                if !query.keys_only {
                    pages = pages.with_redis_names().with_field_ttls();
                }
                pages.limit(limit);

                while let Some(page) = pages.next_raw().await? {
                    if !page.entries()?.is_empty() {
                        return Ok(Some(page));
                    }
                }
                Ok(None)
            })
            .await
    }

    pub(super) async fn first_key(&self, query: &PageQuery) -> Result<Option<Key>, ClientError> {
        let query = PageQuery { keys_only: true, ..query.clone() };
        let Some(page) = self.first_entries(&query, 1).await? else { return Ok(None) };
        page.entries()?.iter().next().map(|entry| entry.key()).transpose()
    }

    /// Returns the empty page at the end of a collection. It has the collection's type and length,
    /// and the server can produce it without reading any element.
    pub(super) async fn page_after_last_element(
        &self,
        key: &Key,
    ) -> Result<Option<ElementsResponse>, ClientError> {
        self.element_at(key, u64::MAX).await
    }

    pub(super) async fn element_at(
        &self,
        key: &Key,
        position: u64,
    ) -> Result<Option<ElementsResponse>, ClientError> {
        let cursor = format!("@{position}");
        self.read_elements(key, Some(&cursor), 1).await
    }

    pub(super) async fn read_elements(
        &self,
        key: &Key,
        cursor: Option<&str>,
        limit: usize,
    ) -> Result<Option<ElementsResponse>, ClientError> {
        self.outage.retry(|| self.client.read_elements_with_field_ttls(key, cursor, limit)).await
    }
}

/// The result of a request that may touch corrupt data.
pub(super) enum ReadOutcome<T> {
    Readable(T),
    Unreadable,
}

/// Halves the size of a page until it can be read, or until even one item is unreadable.
pub(super) async fn shrink<T, F: Future<Output = Result<T, ClientError>>>(
    mut limit: usize,
    read: impl Fn(usize) -> F,
) -> Result<ReadOutcome<T>, ClientError> {
    loop {
        match classify(read(limit).await)? {
            ReadOutcome::Unreadable if limit > 1 => limit /= 2,
            outcome => return Ok(outcome),
        }
    }
}

/// Separates unreadable data from all other errors.
pub(super) fn classify<T>(result: Result<T, ClientError>) -> Result<ReadOutcome<T>, ClientError> {
    match result {
        Ok(value) => Ok(ReadOutcome::Readable(value)),
        Err(error) if is_unreadable(&error) => Ok(ReadOutcome::Unreadable),
        Err(error) => Err(error),
    }
}

/// Returns whether a request failed because the server cannot read its stored data.
pub(crate) fn is_unreadable(error: &ClientError) -> bool {
    error.status() == Some(500)
}
