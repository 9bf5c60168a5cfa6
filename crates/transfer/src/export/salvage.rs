//! `export --skip-unreadable`, which reads around the corrupt parts of a store.
//!
//! The server fails a page that touches corrupt data. Smaller pages lead up to that data, and a
//! search then finds the first place after it at which the server can read again.

use std::{collections::HashSet, sync::Arc};

use kvstore_client::{Client, ClientError, ElementsResponse, PageQuery, RawPage};
use kvstore_types::{Key, limits::ELEMENTS_MAX};
use parking_lot::Mutex;

use super::state::ExportCheckpoint;
use crate::{frontend::MessageSink, retry::OutageTracker};

/// The longest step of the search for a readable character. If that step fails too, the search
/// continues at the highest character.
const CHARACTER_STEP_MAX: u32 = 64;
/// The first character of the cursors of a hash with field TTLs.
const SCAN_CURSOR_START: char = 's';

/// Returns whether a request failed because the server cannot read its stored data.
pub(super) fn is_unreadable(error: &ClientError) -> bool {
    error.status() == Some(500)
}

pub(super) struct Salvage {
    client: Client,
    outage: OutageTracker,
    messages: Arc<dyn MessageSink>,
    checkpoint: Arc<Mutex<ExportCheckpoint>>,
    /// An export with columns finds the same gaps in both of its passes.
    reported: Mutex<HashSet<String>>,
    /// Large hashes that cannot be read as one value, so they must be exported as collections.
    /// This is `None` for a format without collections.
    damaged_hashes: Option<Mutex<Vec<Key>>>,
}

/// The result of a request that may touch corrupt data.
enum ReadOutcome<T> {
    Readable(T),
    Unreadable,
}

/// The place after a stem at which a listing starts to succeed.
struct GapEnd {
    /// The highest character that is not a readable start.
    last_failed: char,
    /// The first key after the gap, or `None` if the range has no more keys.
    first_key: Option<Key>,
}

/// A character that is a readable start when it is appended to a stem.
struct ReadableStart {
    character: char,
    /// The first key from that start, or `None` if the range has no more keys.
    first_key: Option<Key>,
}

impl Salvage {
    pub(super) fn new(
        client: Client,
        outage: OutageTracker,
        messages: Arc<dyn MessageSink>,
        checkpoint: Arc<Mutex<ExportCheckpoint>>,
        has_collections: bool,
    ) -> Self {
        if checkpoint.lock().has_skipped {
            messages.show("this export has already skipped the data that its earlier runs listed");
        }
        let damaged_hashes = has_collections.then(Mutex::default);
        Self { client, outage, messages, checkpoint, reported: Mutex::default(), damaged_hashes }
    }

    pub(super) fn take_damaged_hashes(&self) -> Vec<Key> {
        match &self.damaged_hashes {
            Some(keys) => std::mem::take(&mut *keys.lock()),
            None => Vec::new(),
        }
    }

    pub(super) fn report(&self, skipped: &str) {
        self.checkpoint.lock().has_skipped = true;
        if self.reported.lock().insert(skipped.to_owned()) {
            self.messages.show(&format!("unreadable, so skipped: {skipped}"));
        }
    }

    /// Returns the next page of `query` that has entries, and moves `query` past it.
    pub(super) async fn next_page(
        &self,
        query: &mut PageQuery,
        limit: usize,
    ) -> Result<Option<RawPage>, ClientError> {
        loop {
            let position = &*query;
            match shrink(limit, |limit| self.first_entries(position, limit)).await? {
                ReadOutcome::Readable(None) => return Ok(None),
                ReadOutcome::Readable(Some(page)) => {
                    let last_entry = page.entries()?.iter().last();
                    query.after = last_entry.map(|entry| entry.key()).transpose()?;
                    return Ok(Some(page));
                }
                ReadOutcome::Unreadable => {}
            }

            // Even one entry is unreadable. If its key can be listed, only the value is damaged.
            match classify(self.first_key(query).await)? {
                ReadOutcome::Readable(None) => return Ok(None),
                ReadOutcome::Readable(Some(key)) => {
                    self.skip_value(&key).await;
                    query.after = Some(key);
                }
                ReadOutcome::Unreadable => {
                    let next = self.first_key_after_damage(query).await?;
                    self.report(&describe_gap(query, next.as_ref()));

                    query.after = None;
                    if next.is_none() {
                        return Ok(None);
                    }
                    query.start = next;
                }
            }
        }
    }

    /// Reports an unreadable value. A large hash is also remembered, so that its readable fields
    /// are exported as a collection.
    async fn skip_value(&self, key: &Key) {
        if let Some(hashes) = &self.damaged_hashes
            && let Ok(Some(_)) = self.element_at(key, u64::MAX).await
        {
            self.report(&format!("some fields of the hash {key:?}"));
            hashes.lock().push(key.clone());
        } else {
            self.report(&format!("the value of {key:?}"));
        }
    }

    /// Returns the first page that has entries, or `None` at the end of the range.
    async fn first_entries(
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

    async fn first_key(&self, query: &PageQuery) -> Result<Option<Key>, ClientError> {
        let query = PageQuery { keys_only: true, ..query.clone() };
        let Some(page) = self.first_entries(&query, 1).await? else { return Ok(None) };
        page.entries()?.iter().next().map(|entry| entry.key()).transpose()
    }

    /// Searches for the lowest start at which a listing succeeds, one character at a time. It first
    /// shortens the position until a greater start succeeds, and then extends the greatest start
    /// that has failed.
    async fn first_key_after_damage(&self, query: &PageQuery) -> Result<Option<Key>, ClientError> {
        let mut stem = range_position(query).to_owned();
        let mut failed = '\0';
        let mut closest: Option<GapEnd> = None;

        loop {
            match self.search_character(query, &stem, failed).await? {
                Some(end) if end.last_failed == failed => return Ok(end.first_key),
                Some(end) => {
                    // The gap may end among the keys that continue with the failed character.
                    stem.push(end.last_failed);
                    failed = '\0';
                    closest = Some(end);
                }
                None => {
                    if let Some(end) = closest {
                        return Ok(end.first_key);
                    }
                    let Some(last) = stem.pop() else { return Ok(None) };
                    failed = last;
                }
            }
        }
    }

    /// Finds the lowest character above `failed` that makes `stem` a readable start. Returns the
    /// first key from there, and the preceding character. Near characters are tried first, so that
    /// the search does not jump into the next gap.
    async fn search_character(
        &self,
        query: &PageQuery,
        stem: &str,
        mut failed: char,
    ) -> Result<Option<GapEnd>, ClientError> {
        let mut step = 1;
        let mut found: Option<ReadableStart> = None;

        loop {
            let readable = found.as_ref().map(|found| found.character);
            let Some(character) = next_character(failed, readable, step) else { break };
            let Ok(start) = Key::new(&format!("{stem}{character}")) else { break };

            match self.first_key_from(query, start).await? {
                ReadOutcome::Readable(first_key) => {
                    found = Some(ReadableStart { character, first_key })
                }
                ReadOutcome::Unreadable => {
                    failed = character;
                    step = step.saturating_mul(2);
                }
            }
        }

        Ok(found.map(|found| GapEnd { last_failed: failed, first_key: found.first_key }))
    }

    /// Tries to list the first key of `query` from another start.
    async fn first_key_from(
        &self,
        query: &PageQuery,
        start: Key,
    ) -> Result<ReadOutcome<Option<Key>>, ClientError> {
        if query.end.as_ref().is_some_and(|end| start > *end) {
            return Ok(ReadOutcome::Readable(None));
        }

        let probe = PageQuery { start: Some(start), after: None, ..query.clone() };
        classify(self.first_key(&probe).await)
    }

    /// Returns the first readable page of elements from `cursor`, which points to `position`. Moves
    /// `position` past the elements that it skips.
    pub(super) async fn elements(
        &self,
        key: &Key,
        cursor: Option<&str>,
        position: &mut u64,
    ) -> Result<Option<ElementsResponse>, ClientError> {
        let outcome = shrink(ELEMENTS_MAX, |limit| self.read_elements(key, cursor, limit)).await?;
        if let ReadOutcome::Readable(page) = outcome {
            return Ok(page);
        }

        // A hash with field TTLs has not been read in the order of its positions. Repeating a field
        // is harmless, so continue from the first position.
        if cursor.is_some_and(|cursor| cursor.starts_with(SCAN_CURSOR_START)) {
            self.report(&format!("some fields of the hash {key:?}"));
            *position = 0;
        }

        // This needs only the collection's head.
        let Some(end) = self.element_at(key, u64::MAX).await? else { return Ok(None) };
        let length = end.length;
        if *position >= length {
            return self.read_elements(key, cursor, 1).await;
        }

        let (next_readable, page) = self.search_element(key, *position, end).await?;
        // An empty collection in the output would replace an intact copy at the destination.
        if *position == 0 && next_readable == length {
            return self.read_elements(key, cursor, 1).await;
        }

        if next_readable > *position {
            let from = *position + 1;
            self.report(&format!(
                "the elements {from} to {next_readable} of the collection {key:?}"
            ));
        }
        *position = next_readable;
        Ok(page)
    }

    /// Returns the first readable position from `start`, and the page at that position. If there is
    /// none, returns the length of the collection and `end`, the page after the last element.
    async fn search_element(
        &self,
        key: &Key,
        start: u64,
        end: ElementsResponse,
    ) -> Result<(u64, Option<ElementsResponse>), ClientError> {
        let mut low = start;
        let mut high = end.length;
        let mut page = Some(end);

        // Near positions are tried first, so that the search does not jump over readable elements.
        let mut step = 1_u64;
        while low < high {
            let probe = low + (step - 1).min((high - low) / 2);
            match classify(self.element_at(key, probe).await)? {
                ReadOutcome::Readable(found) => {
                    high = probe;
                    page = found;
                }
                ReadOutcome::Unreadable => {
                    low = probe + 1;
                    step = step.saturating_mul(2);
                }
            }
        }

        Ok((high, page))
    }

    async fn element_at(
        &self,
        key: &Key,
        position: u64,
    ) -> Result<Option<ElementsResponse>, ClientError> {
        let cursor = format!("@{position}");
        self.read_elements(key, Some(&cursor), 1).await
    }

    async fn read_elements(
        &self,
        key: &Key,
        cursor: Option<&str>,
        limit: usize,
    ) -> Result<Option<ElementsResponse>, ClientError> {
        self.outage.retry(|| self.client.read_elements_with_field_ttls(key, cursor, limit)).await
    }
}

/// Returns the greatest lower bound of `query`, which is empty if it has none.
fn range_position(query: &PageQuery) -> &str {
    let after = query.after.as_ref().map(Key::as_str);
    let start = query.start.as_ref().map(Key::as_str);
    after.max(start).max(query.prefix.as_deref()).unwrap_or_default()
}

/// Returns the next character to try, or `None` if no candidate is left. The search advances from
/// `failed` by `step` until it knows a `readable` character, and then bisects between the two.
fn next_character(failed: char, readable: Option<char>, step: u32) -> Option<char> {
    let distance_to_max = u32::from(char::MAX) - u32::from(failed);
    let distance = match readable {
        Some(readable) => (u32::from(readable) - u32::from(failed)) / 2,
        None if step > CHARACTER_STEP_MAX => distance_to_max,
        None => step.min(distance_to_max),
    };

    // This skips the surrogate code points, which are not characters.
    let next = (u32::from(failed) + distance..).find_map(char::from_u32)?;
    (next > failed && Some(next) != readable).then_some(next)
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

/// Halves the size of a page until it can be read, or until even one item is unreadable.
async fn shrink<T, F: Future<Output = Result<T, ClientError>>>(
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
fn classify<T>(result: Result<T, ClientError>) -> Result<ReadOutcome<T>, ClientError> {
    match result {
        Ok(value) => Ok(ReadOutcome::Readable(value)),
        Err(error) if is_unreadable(&error) => Ok(ReadOutcome::Unreadable),
        Err(error) => Err(error),
    }
}
