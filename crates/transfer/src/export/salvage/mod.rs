//! `export --skip-unreadable`, which reads around the corrupt parts of a store.
//!
//! The server fails a page that touches corrupt data. The export requests smaller pages until it
//! reaches that data, and then searches for the first key or element that is readable again. The
//! unreadable range in between is called a gap.

mod character_search;
mod elements;
mod key_search;
mod reader;
mod reporter;

use std::sync::Arc;

use kvstore_client::{Client, ClientError, ElementsResponse, PageQuery, RawPage};
use kvstore_types::Key;
use parking_lot::Mutex;

pub(super) use self::reader::is_unreadable;
use self::{
    elements::ElementSalvage,
    key_search::KeySearch,
    reader::{ProbeReader, ReadOutcome, classify, shrink},
    reporter::SkipReporter,
};
use super::{options::ExportFormat, state::ExportCheckpoint};
use crate::{frontend::MessageSink, retry::OutageTracker};

/// Reads pages of keys and elements, and skips and reports the data that is unreadable.
pub(super) struct Salvage {
    reader: ProbeReader,
    reporter: SkipReporter,
    format: ExportFormat,
    /// Large hashes that cannot be read as one value, so they must be exported as collections.
    unreadable_hashes: Mutex<Vec<Key>>,
}

/// Whether a range may have more keys after the unreadable data that was skipped.
#[derive(PartialEq, Eq)]
enum RangeStatus {
    Continues,
    Ended,
}

impl Salvage {
    pub(super) fn new(
        client: Client,
        outage: OutageTracker,
        messages: Arc<dyn MessageSink>,
        checkpoint: Arc<Mutex<ExportCheckpoint>>,
        format: ExportFormat,
    ) -> Self {
        Self {
            reader: ProbeReader { client, outage },
            reporter: SkipReporter::new(messages, checkpoint),
            format,
            unreadable_hashes: Mutex::default(),
        }
    }

    pub(super) fn take_unreadable_hashes(&self) -> Vec<Key> {
        std::mem::take(&mut *self.unreadable_hashes.lock())
    }

    pub(super) fn report(&self, skipped: &str) {
        self.reporter.report(skipped);
    }

    /// Returns the first readable page of elements from `cursor`, which points to `position`. Moves
    /// `position` past the elements that it skips.
    pub(super) async fn elements(
        &self,
        key: &Key,
        cursor: Option<&str>,
        position: &mut u64,
    ) -> Result<Option<ElementsResponse>, ClientError> {
        let salvage = ElementSalvage { reader: &self.reader, reporter: &self.reporter, key };
        salvage.read_page(cursor, position).await
    }

    /// Returns the next page of `query` that has entries, and moves `query` past it.
    pub(super) async fn next_page(
        &self,
        query: &mut PageQuery,
        limit: usize,
    ) -> Result<Option<RawPage>, ClientError> {
        loop {
            // `shrink` halves the limit until the page is readable or even one entry is not.
            let remaining_range = &*query;
            let outcome =
                shrink(limit, |limit| self.reader.first_entries(remaining_range, limit)).await?;
            if let ReadOutcome::Readable(page) = outcome {
                if let Some(page) = &page {
                    query.after = last_key(page)?;
                }
                return Ok(page);
            }

            if self.skip_first_entry(query).await? == RangeStatus::Ended {
                return Ok(None);
            }
        }
    }

    /// Moves `query` past its first entry, which is unreadable. If the entry's key can be listed,
    /// only its value is corrupt. Otherwise, a whole gap is skipped.
    async fn skip_first_entry(&self, query: &mut PageQuery) -> Result<RangeStatus, ClientError> {
        match classify(self.reader.first_key(query).await)? {
            ReadOutcome::Readable(None) => Ok(RangeStatus::Ended),
            ReadOutcome::Readable(Some(key)) => {
                self.skip_value(&key).await;
                query.after = Some(key);
                Ok(RangeStatus::Continues)
            }
            ReadOutcome::Unreadable => self.skip_gap(query).await,
        }
    }

    /// Reports the gap at the start of `query`, and moves `query` to the first key after it.
    async fn skip_gap(&self, query: &mut PageQuery) -> Result<RangeStatus, ClientError> {
        let next_key = KeySearch { reader: &self.reader, query }.first_key_after_gap().await?;
        self.report(&describe_gap(query, next_key.as_ref()));

        query.after = None;
        let Some(next_key) = next_key else { return Ok(RangeStatus::Ended) };
        query.start = Some(next_key);
        Ok(RangeStatus::Continues)
    }

    /// Reports an unreadable value. A large hash is also remembered, so that its readable fields
    /// are exported as a collection.
    async fn skip_value(&self, key: &Key) {
        let format_has_collections = self.format != ExportFormat::Csv;
        // That page exists only for a collection, and needs none of its elements to be readable.
        if format_has_collections
            && let Ok(Some(_)) = self.reader.page_after_last_element(key).await
        {
            self.report(&format!("some fields of the hash {key:?}"));
            self.unreadable_hashes.lock().push(key.clone());
        } else {
            self.report(&format!("the value of {key:?}"));
        }
    }
}

fn last_key(page: &RawPage) -> Result<Option<Key>, ClientError> {
    page.entries()?.iter().last().map(|entry| entry.key()).transpose()
}

/// Describes the keys between the position of `query` and the next readable key.
fn describe_gap(query: &PageQuery, next: Option<&Key>) -> String {
    let from = match (&query.after, &query.start) {
        (Some(key), _) => format!("after {key:?}"),
        (None, Some(key)) => format!("from {key:?}"),
        (None, None) => "from the start".into(),
    };
    let until = match (next, &query.end) {
        (Some(key), _) => format!("before {key:?}"),
        (None, Some(key)) => format!("up to {key:?}"),
        (None, None) => "up to the end".into(),
    };

    let prefix = query.prefix.as_ref().map(|prefix| format!(" with the prefix {prefix:?}"));
    format!("the keys{} {from} and {until}", prefix.unwrap_or_default())
}
