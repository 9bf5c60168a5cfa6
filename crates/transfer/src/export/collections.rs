//! Reads a large collection page by page for an export. The caller calls `next` until the status is
//! no longer `Unfinished`.
//!
//! An *attempt* is one pass over the collection. If the key changes between two pages so that they
//! no longer fit together, the reader abandons the attempt and starts again from the first page.

use std::sync::Arc;

use anyhow::{Context, bail};
use kvstore_client::{
    Client, ClientError, CollectionSummary, ElementsResponse, Entry, PageQuery, Pages,
};
use kvstore_types::{CollectionKind, Key, Projection, Revision, limits::ELEMENTS_MAX};

use super::{
    chunk::UnresumableError,
    collection_lines::{CollectionEncoder, CollectionLines, CollectionStatus, PagePosition},
    entry_format::ExportEntryFormat,
    line::INVALID_ENTRY,
    salvage::{Salvage, is_unreadable},
};
use crate::{limits::EXPORT_COLLECTION_ATTEMPTS_MAX, retry::OutageTracker};

/// Produces the lines of one collection.
pub(super) struct CollectionReader<'a> {
    client: &'a Client,
    outage: &'a OutageTracker,
    encoder: CollectionEncoder,
    format: Arc<ExportEntryFormat>,
    /// The number of attempts that have been abandoned.
    failed_attempts: u32,
    /// The attempt in progress, if it has read its first page.
    attempt: Option<ReadAttempt>,
    /// Set if unreadable data is skipped.
    salvage: Option<&'a Salvage>,
    /// The number of elements that the current attempt has read or skipped. A salvage uses it as
    /// the position from which it searches for a readable element, and in its reports.
    elements_passed: u64,
}

#[derive(serde::Deserialize)]
struct ListedEntry {
    expires_at: Option<String>,
}

/// The state of an attempt between two pages.
struct ReadAttempt {
    kind: CollectionKind,
    revision: Revision,
    expires_at: Option<String>,
    cursor: String,
}

/// The result of one step of an attempt.
enum AttemptStep {
    Lines(CollectionLines),
    /// The key has changed, so the attempt must be abandoned.
    KeyChanged,
}

impl<'a> CollectionReader<'a> {
    pub(super) fn new(
        client: &'a Client,
        outage: &'a OutageTracker,
        key: Key,
        format: Arc<ExportEntryFormat>,
        salvage: Option<&'a Salvage>,
    ) -> Self {
        Self {
            client,
            outage,
            encoder: CollectionEncoder { key, redis_name: None },
            format,
            failed_attempts: 0,
            attempt: None,
            salvage,
            elements_passed: 0,
        }
    }

    /// Returns the lines for the next page.
    pub(super) async fn next(&mut self) -> anyhow::Result<CollectionLines> {
        match self.attempt.take() {
            None => self.start_attempt().await,
            Some(attempt) => self.continue_attempt(attempt).await,
        }
    }

    async fn start_attempt(&mut self) -> anyhow::Result<CollectionLines> {
        while self.has_attempts_left() {
            match self.first_page().await {
                Ok(AttemptStep::Lines(lines)) => return Ok(lines),
                Ok(AttemptStep::KeyChanged) => self.abandon_attempt(),
                Err(error) => {
                    self.skip_if_unreadable(error)?;
                    return Ok(CollectionLines::empty(CollectionStatus::Omitted));
                }
            }
        }
        Ok(CollectionLines::empty(CollectionStatus::KeptChanging))
    }

    async fn continue_attempt(&mut self, attempt: ReadAttempt) -> anyhow::Result<CollectionLines> {
        match self.later_page(attempt).await {
            Ok(AttemptStep::Lines(lines)) => Ok(lines),
            Ok(AttemptStep::KeyChanged) => {
                self.abandon_attempt();
                self.delete_earlier_lines()
            }
            Err(error) => {
                self.skip_if_unreadable(error)?;
                // The earlier pages are already in the output, so the collection ends with them.
                Ok(CollectionLines::empty(CollectionStatus::Exported))
            }
        }
    }

    const fn has_attempts_left(&self) -> bool {
        self.failed_attempts < EXPORT_COLLECTION_ATTEMPTS_MAX
    }

    const fn abandon_attempt(&mut self) {
        self.failed_attempts += 1;
        self.elements_passed = 0;
    }

    /// Returns a line that deletes the key, because the lines of an abandoned attempt are already
    /// in the output. The next attempt would not replace them if an import skips it as expired.
    fn delete_earlier_lines(&self) -> anyhow::Result<CollectionLines> {
        let lines = self.encoder.encode_deletion()?;
        let status = if self.has_attempts_left() {
            CollectionStatus::Unfinished
        } else {
            CollectionStatus::KeptChanging
        };
        Ok(CollectionLines { lines, status })
    }

    /// Reports the remaining elements as skipped if `error` is about unreadable data and
    /// `--skip-unreadable` is set. Otherwise, returns the error.
    fn skip_if_unreadable(&self, error: anyhow::Error) -> anyhow::Result<()> {
        let Some(salvage) = self.salvage else { return Err(error) };
        if !error.downcast_ref().is_some_and(is_unreadable) {
            return Err(error);
        }

        let key = &self.encoder.key;
        let skipped = match self.elements_passed {
            0 => format!("the collection {key:?}"),
            read => format!("the rest of the collection {key:?} after {read} elements"),
        };
        salvage.report(&skipped);
        Ok(())
    }

    async fn first_page(&mut self) -> anyhow::Result<AttemptStep> {
        // A listing of only the key provides the expiry time and the original Redis name, without
        // making the server assemble the value of a large hash.
        let listing = self
            .outage
            .retry(|| async {
                self.list_key(Projection::Header).with_redis_names().next_raw().await
            })
            .await?
            .context(INVALID_ENTRY)?;
        let Some(entry) = listing.entries()?.iter().next() else {
            // The key has been deleted since the export deferred it.
            return Ok(AttemptStep::Lines(CollectionLines::empty(CollectionStatus::Omitted)));
        };

        let ListedEntry { expires_at } =
            serde_json::from_str(entry.json()).context(INVALID_ENTRY)?;
        self.encoder.redis_name = listing.redis_names()?.into_values().next();

        match self.read_page(None).await {
            Ok(Some(page)) => {
                self.page_lines(page, expires_at, PagePosition::First).map(AttemptStep::Lines)
            }
            Ok(None) => Ok(AttemptStep::KeyChanged),
            // The key now holds a string or a JSON document.
            Err(error) if error.status() == Some(409) => self.read_ordinary_value().await,
            Err(error) => Err(error.into()),
        }
    }

    /// Reads the value that has replaced the collection.
    async fn read_ordinary_value(&self) -> anyhow::Result<AttemptStep> {
        // The value may have become a hash with field TTLs in the meantime. A listing reveals those
        // TTLs, whereas a GET would return the hash as a JSON object without them.
        let listing = self
            .outage
            .retry(|| async { self.list_key(Projection::Full).next_page().await })
            .await?;
        match listing.into_iter().flatten().next() {
            Some(entry) => self.ordinary_line(entry),
            None => Ok(AttemptStep::KeyChanged),
        }
    }

    /// Returns the line for a key whose collection has been replaced by an ordinary value. Returns
    /// `KeyChanged` if `entry` is outdated and still holds the collection.
    fn ordinary_line(&self, entry: Entry) -> anyhow::Result<AttemptStep> {
        if matches!(*self.format, ExportEntryFormat::WithMetadata) {
            // This entry could follow the appends of another collection in the output, and the
            // server cannot restore an entry with its metadata after an append.
            bail!(UnresumableError(format!(
                "the collection {:?} was replaced by another value during the export; pause the \
                 programs that write to it, or export without --with-metadata",
                self.encoder.key
            )));
        }

        let value = entry.value.as_deref().unwrap_or_default();
        let small_collection = CollectionSummary::of(entry.content_type.as_deref(), value);
        if entry.large_collection.is_some() || small_collection.is_some() {
            return Ok(AttemptStep::KeyChanged);
        }

        let lines = self.encoder.encode_entry(&entry, &self.format)?;
        Ok(AttemptStep::Lines(CollectionLines { lines, status: CollectionStatus::Exported }))
    }

    /// Returns a listing that contains only the collection's key.
    fn list_key(&self, projection: Projection) -> Pages {
        let query = PageQuery {
            start: Some(self.encoder.key.clone()),
            end: Some(self.encoder.key.clone()),
            keys_only: projection == Projection::Header,
            ..PageQuery::default()
        };
        self.client.pages(&query).with_field_ttls()
    }

    async fn later_page(&mut self, attempt: ReadAttempt) -> anyhow::Result<AttemptStep> {
        match self.read_page(Some(&attempt.cursor)).await {
            Ok(Some(page)) if page.continues(attempt.kind, attempt.revision) => self
                .page_lines(page, attempt.expires_at, PagePosition::Later)
                .map(AttemptStep::Lines),
            Ok(_) => Ok(AttemptStep::KeyChanged),
            // The key now holds another value, for which the cursor is not valid.
            Err(error) if matches!(error.status(), Some(400 | 409)) => Ok(AttemptStep::KeyChanged),
            Err(error) => Err(error.into()),
        }
    }

    /// Reads the page at `cursor`, or the first page. Returns `None` if the key does not exist.
    async fn read_page(
        &mut self,
        cursor: Option<&str>,
    ) -> Result<Option<ElementsResponse>, ClientError> {
        let key = &self.encoder.key;
        match self.salvage {
            Some(salvage) => salvage.elements(key, cursor, &mut self.elements_passed).await,
            None => {
                self.outage
                    .retry(|| self.client.read_elements_with_field_ttls(key, cursor, ELEMENTS_MAX))
                    .await
            }
        }
    }

    /// Converts a page to lines, and records where the attempt continues.
    fn page_lines(
        &mut self,
        page: ElementsResponse,
        expires_at: Option<String>,
        position: PagePosition,
    ) -> anyhow::Result<CollectionLines> {
        self.elements_passed += page.elements.len() as u64;
        let lines = self.encoder.encode_page(&page, expires_at.as_deref(), position)?;

        let ElementsResponse { kind, revision, next_cursor, groups_cursor, .. } = page;
        // After a stream's last entry, `groups_cursor` leads to the pages of its consumer groups.
        // Those have no `groups_cursor` themselves, and continue with `next_cursor`.
        let Some(cursor) = next_cursor.or(groups_cursor) else {
            return Ok(CollectionLines { lines, status: CollectionStatus::Exported });
        };

        self.attempt = Some(ReadAttempt { kind, revision, expires_at, cursor });
        Ok(CollectionLines { lines, status: CollectionStatus::Unfinished })
    }
}
