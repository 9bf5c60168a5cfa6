//! Reads a large collection page by page and converts it to lines with an `append` field.
//!
//! If a list or sorted set changes between two pages, or if a set or hash is replaced, or if the key
//! gets another type, the export starts that collection again.
//!
//! The lines of the abandoned attempt stay in the output, because a pipe cannot take them back. The
//! export therefore follows them with a line that deletes the key. Relying on the `replace` flag of
//! the next attempt would not be enough. An import skips expired lines, so if the new lines had
//! expired, the elements from the abandoned attempt would remain.

use std::sync::Arc;

use anyhow::{Context, bail};
use kvstore_client::{Client, ClientError, CollectionSummary, ElementsResponse, Entry, PageQuery};
use kvstore_types::{CollectionKind, Key, Revision, limits::ELEMENTS_MAX};
use serde_json::value::RawValue;

use super::{
    line::{INVALID_ENTRY, write_compact},
    salvage::{Salvage, is_unreadable},
    sink::{CollectionLines, ExportEntryFormat, UnresumableError},
};
use crate::{
    append_line::{AppendField, AppendLine},
    json,
    large_line::end_line,
    limits::{EXPORT_COLLECTION_ATTEMPTS_MAX, IMPORT_BATCH_BYTES_MAX, IMPORT_BATCH_ITEMS_MAX},
    retry::OutageTracker,
};

/// Produces the lines of one collection.
pub(super) struct CollectionReader<'a> {
    client: &'a Client,
    outage: &'a OutageTracker,
    key: Key,
    redis_name: Option<String>,
    format: Arc<ExportEntryFormat>,
    /// The number of attempts that have been abandoned.
    failed_attempts: u32,
    /// Whether the current attempt has produced lines.
    has_lines: bool,
    /// The attempt in progress, if it has read its first page.
    attempt: Option<ReadAttempt>,
    salvage: Option<&'a Salvage>,
    /// The number of elements that the current attempt has read or skipped.
    position: u64,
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

impl<'a> CollectionReader<'a> {
    pub(super) const fn new(
        client: &'a Client,
        outage: &'a OutageTracker,
        key: Key,
        format: Arc<ExportEntryFormat>,
        salvage: Option<&'a Salvage>,
    ) -> Self {
        Self {
            client,
            outage,
            key,
            redis_name: None,
            format,
            failed_attempts: 0,
            has_lines: false,
            attempt: None,
            salvage,
            position: 0,
        }
    }

    /// Returns the lines for the next page.
    pub(super) async fn next(&mut self) -> anyhow::Result<CollectionLines> {
        loop {
            let lines = match self.attempt.take() {
                Some(attempt) => self.later_page(attempt).await,
                None => self.first_page().await,
            };
            let lines = match (lines, self.salvage) {
                (Err(error), Some(salvage)) if error.downcast_ref().is_some_and(is_unreadable) => {
                    let key = &self.key;
                    salvage.report(&match self.position {
                        0 => format!("the collection {key:?}"),
                        read => format!("the rest of the collection {key:?} after {read} elements"),
                    });
                    return Ok(CollectionLines { lines: Vec::new(), end: Some(self.has_lines) });
                }
                (lines, _) => lines?,
            };
            if let Some(lines) = lines {
                self.has_lines = true;
                return Ok(lines);
            }
            self.failed_attempts += 1;
            self.position = 0;
            let mut lines = Vec::new();
            if std::mem::take(&mut self.has_lines) {
                serde_json::to_writer(
                    &mut lines,
                    &AppendLine::deletion(&self.key, self.redis_name.clone()),
                )?;
                lines.push(b'\n');
            }
            if !lines.is_empty() || self.has_given_up() {
                return Ok(CollectionLines { lines, end: self.has_given_up().then_some(false) });
            }
        }
    }

    /// Returns whether the collection has changed during every attempt.
    pub(super) const fn has_given_up(&self) -> bool {
        self.failed_attempts >= EXPORT_COLLECTION_ATTEMPTS_MAX
    }

    /// Starts an attempt. Returns `None` if the key changed between the requests.
    async fn first_page(&mut self) -> anyhow::Result<Option<CollectionLines>> {
        // A listing has the original name, and does not assemble the value of a hash.
        let [start, end] = [&self.key; 2].map(|key| Some(key.clone()));
        let query = PageQuery { start, end, keys_only: true, ..PageQuery::default() };
        let list = || async { self.client.pages(&query).with_redis_names().next_raw().await };
        let listing = self.outage.retry(list).await?.context(INVALID_ENTRY)?;
        let Some(entry) = listing.entries()?.iter().next() else {
            return Ok(Some(CollectionLines { lines: Vec::new(), end: Some(false) }));
        };
        let ListedEntry { expires_at } =
            serde_json::from_str(entry.json()).context(INVALID_ENTRY)?;
        self.redis_name = listing.redis_names()?.into_values().next();

        match self.read_page(None).await {
            Ok(Some(page)) => self.page_lines(page, expires_at, true).map(Some),
            Ok(None) => Ok(None),
            Err(error) if error.status() == Some(409) => {
                let entry = self.outage.retry(|| self.client.get(&self.key)).await?;
                entry.map_or(Ok(None), |entry| self.ordinary_line(entry))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Continues an attempt. Returns `None` if the attempt must be abandoned.
    async fn later_page(
        &mut self,
        attempt: ReadAttempt,
    ) -> anyhow::Result<Option<CollectionLines>> {
        match self.read_page(Some(&attempt.cursor)).await {
            Ok(Some(page)) if page.continues(attempt.kind, attempt.revision) => {
                self.page_lines(page, attempt.expires_at, false).map(Some)
            }
            Ok(_) => Ok(None),
            // The key now holds another value, for which the cursor is not valid.
            Err(error) if matches!(error.status(), Some(400 | 409)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    async fn read_page(
        &mut self,
        cursor: Option<&str>,
    ) -> Result<Option<ElementsResponse>, ClientError> {
        let (client, key) = (self.client, &self.key);
        match self.salvage {
            Some(salvage) => salvage.elements(key, cursor, &mut self.position).await,
            None => self.outage.retry(|| client.read_elements(key, cursor, ELEMENTS_MAX)).await,
        }
    }

    /// Returns the line for a key whose collection has been replaced by an ordinary value. Returns
    /// `None` if `entry` is outdated and still holds the collection.
    fn ordinary_line(&self, entry: Entry) -> anyhow::Result<Option<CollectionLines>> {
        if matches!(*self.format, ExportEntryFormat::WithMetadata) {
            // This entry could follow the appends of another collection in the output, and the
            // server cannot restore an entry with its metadata after an append.
            bail!(UnresumableError(format!(
                "the collection {:?} was replaced by another value during the export; pause the \
                 programs that write to it, or export without --with-metadata",
                self.key
            )));
        }

        let value = entry.value.as_deref().unwrap_or_default();
        if CollectionSummary::of(entry.content_type.as_deref(), value).is_some() {
            return Ok(None);
        }

        let mut lines = serde_json::to_vec(&entry)?;
        if let Some(name) = &self.redis_name {
            json::add_field(&mut lines, "redis_name", name);
        }
        if matches!(*self.format, ExportEntryFormat::CompactValues) {
            write_compact(&std::mem::take(&mut lines), &mut lines)?;
        }
        end_line(&mut lines, 0);
        Ok(Some(CollectionLines { lines, end: Some(true) }))
    }

    /// Converts a page to lines that are no larger than the batches of an import.
    fn page_lines(
        &mut self,
        page: ElementsResponse,
        expires_at: Option<String>,
        mut replace: bool,
    ) -> anyhow::Result<CollectionLines> {
        let (mut lines, mut rest) = (Vec::new(), page.elements.as_slice());
        self.position += page.elements.len() as u64;
        let is_last_page = page.next_cursor.is_none() || !page.groups.is_empty();
        loop {
            let (elements, after) = rest.split_at(elements_in_next_line(rest));
            rest = after;
            // Before the last entry, `last_id` would make the server reject the IDs that follow.
            let last_id = page.last_id.clone().filter(|_| is_last_page && rest.is_empty());
            let replace = std::mem::take(&mut replace);
            let line = AppendLine {
                _large: false,
                key: self.key.as_str().to_owned(),
                redis_name: self.redis_name.clone(),
                append: AppendField {
                    kind: page.kind,
                    replace,
                    last_id,
                    elements,
                    groups: page.groups.clone(),
                },
                expires_at: expires_at.clone(),
            };

            let start = lines.len();
            serde_json::to_writer(&mut lines, &line)?;
            end_line(&mut lines, start);
            if rest.is_empty() {
                break;
            }
        }
        let ElementsResponse { kind, revision, next_cursor, groups_cursor, .. } = page;
        self.attempt = next_cursor.or(groups_cursor).map(|cursor| ReadAttempt {
            kind,
            revision,
            expires_at,
            cursor,
        });
        Ok(CollectionLines { lines, end: self.attempt.is_none().then_some(true) })
    }
}

/// Returns how many of the elements go into the next line. A large element gets a separate line.
fn elements_in_next_line(elements: &[Box<RawValue>]) -> usize {
    let mut bytes = 0;
    let fitting = elements.iter().take(IMPORT_BATCH_ITEMS_MAX).take_while(|element| {
        bytes += element.get().len() + 1;
        bytes <= IMPORT_BATCH_BYTES_MAX
    });
    fitting.count().max(1).min(elements.len())
}
