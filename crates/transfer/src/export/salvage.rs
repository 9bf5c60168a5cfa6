//! `export --skip-unreadable`, which reads around the corrupt parts of a store.
//!
//! The server fails a page that touches corrupt data. The export requests smaller pages until it
//! reaches that data, and then searches for the first key or element that is readable again. The
//! unreadable range in between is called a gap.
//!
//! The keys in a gap are unknown, so the search guesses start keys for a listing. Each guess is a
//! fixed beginning, called the stem, followed by one character. A guess is a *readable start* if a
//! listing from it succeeds.
//!
//! Collections need no guessing, because the cursor `@N` addresses the element at position N. The
//! search for the next readable element is therefore a search over positions.

use std::{collections::HashSet, sync::Arc};

use kvstore_client::{Client, ClientError, ElementsResponse, PageQuery, RawPage};
use kvstore_types::{Key, limits::ELEMENTS_MAX};
use parking_lot::Mutex;

use super::state::ExportCheckpoint;
use crate::{frontend::MessageSink, retry::OutageTracker};

/// The longest step of the search for a readable character. If that step fails too, the search
/// continues at the highest character.
const CHARACTER_STEP_MAX: u32 = 64;
/// No key contains this character, so every character to try is above it.
const BELOW_ALL_CHARACTERS: char = '\0';
/// The first character of the cursors of a hash with field TTLs.
const SCAN_CURSOR_START: char = 's';

/// Returns whether a request failed because the server cannot read its stored data.
pub(super) fn is_unreadable(error: &ClientError) -> bool {
    error.status() == Some(500)
}

/// Reads pages of keys and elements, and skips and reports the data that is unreadable.
pub(super) struct Salvage {
    client: Client,
    outage: OutageTracker,
    messages: Arc<dyn MessageSink>,
    checkpoint: Arc<Mutex<ExportCheckpoint>>,
    /// The messages that have been shown. An export with columns finds the same gaps in both of its
    /// passes, but reports each gap once.
    reported: Mutex<HashSet<String>>,
    /// Large hashes that cannot be read as one value, so they must be exported as collections.
    /// This is `None` for a format without collections.
    unreadable_hashes: Option<Mutex<Vec<Key>>>,
}

/// The result of a request that may touch corrupt data.
enum ReadOutcome<T> {
    Readable(T),
    Unreadable,
}

/// Whether a range may have more keys after the unreadable data that was skipped.
#[derive(PartialEq, Eq)]
enum RangeStatus {
    Continues,
    Ended,
}

/// The boundary between the characters that fail after a stem and those that are readable starts.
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
        format_has_collections: bool,
    ) -> Self {
        if checkpoint.lock().has_skipped {
            messages.show("this export has already skipped the data that its earlier runs listed");
        }
        let unreadable_hashes = format_has_collections.then(Mutex::default);
        Self { client, outage, messages, checkpoint, reported: Mutex::default(), unreadable_hashes }
    }

    pub(super) fn take_unreadable_hashes(&self) -> Vec<Key> {
        match &self.unreadable_hashes {
            Some(keys) => std::mem::take(&mut *keys.lock()),
            None => Vec::new(),
        }
    }

    pub(super) fn report(&self, skipped: &str) {
        self.checkpoint.lock().has_skipped = true;
        let is_new = self.reported.lock().insert(skipped.to_owned());
        if is_new {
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
            let remaining_range = &*query;
            let outcome = shrink(limit, |limit| self.first_entries(remaining_range, limit)).await?;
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
        match classify(self.first_key(query).await)? {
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
        let next_key = self.first_key_after_gap(query).await?;
        self.report(&describe_gap(query, next_key.as_ref()));

        query.after = None;
        let Some(next_key) = next_key else { return Ok(RangeStatus::Ended) };
        query.start = Some(next_key);
        Ok(RangeStatus::Continues)
    }

    /// Reports an unreadable value. A large hash is also remembered, so that its readable fields
    /// are exported as a collection.
    async fn skip_value(&self, key: &Key) {
        if let Some(hashes) = &self.unreadable_hashes
            && let Ok(Some(_)) = self.page_after_last_element(key).await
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

    /// Searches for the lowest readable start, one character at a time, and returns the first key
    /// from there. For example, if a gap reaches from `user:17` to `user:23`, the search shortens
    /// the stem to `user:`, finds that `user:2` fails and `user:3` succeeds, and then extends the
    /// stem to `user:2` to find `user:24`.
    async fn first_key_after_gap(&self, query: &PageQuery) -> Result<Option<Key>, ClientError> {
        let mut stem = range_position(query).to_owned();
        // Each search for a character to append to `stem` starts above `failed`.
        let mut failed = BELOW_ALL_CHARACTERS;

        // Shorten the stem until some character after it is a readable start.
        let mut gap_end = loop {
            if let Some(gap_end) = self.search_character(query, &stem, failed).await? {
                break gap_end;
            }
            let Some(last_character) = stem.pop() else { return Ok(None) };
            failed = last_character;
        };

        // The search may have jumped over readable keys. In the example, `user:3` skips
        // `user:24`, which starts with the stem and `last_failed`. So extend the stem with that
        // character and search again. If `last_failed` still equals `failed`, the search has found
        // no failing character, and the loop ends. The maximum key length also bounds this loop.
        while gap_end.last_failed != failed {
            stem.push(gap_end.last_failed);
            failed = BELOW_ALL_CHARACTERS;
            let Some(closer_end) = self.search_character(query, &stem, failed).await? else {
                break;
            };
            gap_end = closer_end;
        }

        Ok(gap_end.first_key)
    }

    /// Finds the lowest character above `failed` that makes `stem` a readable start, or returns
    /// `None` if there is none. Near characters are tried first, so that the search does not jump
    /// into the next gap.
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
            // A stem of the maximum key length cannot be extended.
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

        // A hash with field TTLs is read in scan order, so `position` does not identify the fields
        // that have been read. Repeating a field is harmless, so continue from the first position.
        if cursor.is_some_and(|cursor| cursor.starts_with(SCAN_CURSOR_START)) {
            self.report(&format!("some fields of the hash {key:?}"));
            *position = 0;
        }

        // The empty page at the end supplies the length. `None` means that the key is gone.
        let Some(end) = self.page_after_last_element(key).await? else { return Ok(None) };
        let length = end.length;
        let has_elements_to_skip = *position < length;
        if !has_elements_to_skip {
            return self.repeat_failed_read(key, cursor).await;
        }

        let (next_readable, page) = self.search_element(key, *position, end).await?;
        // An empty collection in the output would replace an intact copy at the destination.
        let is_entirely_unreadable = *position == 0 && next_readable == length;
        if is_entirely_unreadable {
            return self.repeat_failed_read(key, cursor).await;
        }

        if next_readable > *position {
            // Positions start at 0, but the message counts elements from 1.
            let from = *position + 1;
            self.report(&format!(
                "the elements {from} to {next_readable} of the collection {key:?}"
            ));
        }
        *position = next_readable;
        Ok(page)
    }

    /// Repeats the smallest read that has failed, to pass the server's error on to the caller. The
    /// caller then skips and reports the rest of the collection.
    async fn repeat_failed_read(
        &self,
        key: &Key,
        cursor: Option<&str>,
    ) -> Result<Option<ElementsResponse>, ClientError> {
        self.read_elements(key, cursor, 1).await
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

        // This is a binary search, except that near positions are tried first, so that the search
        // does not jump over readable elements. The distance from `low` grows as 0, 1, 3, 7, ...
        let mut step = 1_u64;
        while low < high {
            let distance_to_middle = (high - low) / 2;
            let probe = low + (step - 1).min(distance_to_middle);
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

    /// Returns the empty page at the end of a collection. It has the collection's type and length,
    /// and the server can produce it without reading any element.
    async fn page_after_last_element(
        &self,
        key: &Key,
    ) -> Result<Option<ElementsResponse>, ClientError> {
        self.element_at(key, u64::MAX).await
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

fn last_key(page: &RawPage) -> Result<Option<Key>, ClientError> {
    page.entries()?.iter().last().map(|entry| entry.key()).transpose()
}

/// Returns the greatest lower bound of `query`, which is empty if it has none.
fn range_position(query: &PageQuery) -> &str {
    let after = query.after.as_ref().map_or("", Key::as_str);
    let start = query.start.as_ref().map_or("", Key::as_str);
    let prefix = query.prefix.as_deref().unwrap_or("");
    after.max(start).max(prefix)
}

/// Returns the next character to try, or `None` if no candidate is left. The search advances from
/// `failed` by `step` until it knows a `readable` character, and then bisects between the two. For
/// example, after `a` it tries `b`, `d` and `h`. If `h` is the first readable one, `f` is next.
fn next_character(failed: char, readable: Option<char>, step: u32) -> Option<char> {
    let distance_to_max = u32::from(char::MAX) - u32::from(failed);
    let distance = match readable {
        Some(readable) => (u32::from(readable) - u32::from(failed)) / 2,
        None if step > CHARACTER_STEP_MAX => distance_to_max,
        None => step.min(distance_to_max),
    };

    // This skips the surrogate code points, which are not characters.
    let candidate = (u32::from(failed) + distance..).find_map(char::from_u32)?;
    let is_untried = candidate > failed && Some(candidate) != readable;
    is_untried.then_some(candidate)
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
