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
        Vec::from_iter(
            self.damaged_hashes.iter().flat_map(|keys| std::mem::take(&mut *keys.lock())),
        )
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
            if let Some(page) = shrink(limit, |limit| self.first_entries(position, limit)).await? {
                let Some(page) = page else { return Ok(None) };
                query.after = page.entries()?.iter().last().map(|entry| entry.key()).transpose()?;
                return Ok(Some(page));
            }
            match readable(self.first_key(query).await)? {
                Some(None) => return Ok(None),
                Some(Some(key)) => {
                    match &self.damaged_hashes {
                        Some(hashes)
                            if matches!(self.element_at(&key, u64::MAX).await, Ok(Some(_))) =>
                        {
                            self.report(&format!("some fields of the hash {key:?}"));
                            hashes.lock().push(key.clone());
                        }
                        _ => self.report(&format!("the value of {key:?}")),
                    }
                    query.after = Some(key);
                }
                None => {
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

    /// Returns the first page that has entries, or `None` at the end of the range.
    async fn first_entries(
        &self,
        query: &PageQuery,
        limit: usize,
    ) -> Result<Option<RawPage>, ClientError> {
        let read = || async {
            let mut pages = self.client.pages(query);
            if !query.keys_only {
                pages = pages.with_redis_names();
            }
            pages.limit(limit);
            while let Some(page) = pages.next_raw().await? {
                if !page.entries()?.is_empty() {
                    return Ok(Some(page));
                }
            }
            Ok(None)
        };
        self.outage.retry(read).await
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
        let bounds = [&query.after, &query.start].map(|key| key.as_ref().map(Key::as_str));
        let position = bounds.into_iter().chain([query.prefix.as_deref()]).flatten().max();
        let (mut stem, mut failed) = (position.unwrap_or_default().to_owned(), '\0');
        let mut found = None;
        loop {
            match self.search_character(query, &stem, failed).await? {
                Some((key, below)) if below == failed => return Ok(key),
                Some((key, below)) => {
                    stem.push(below);
                    (found, failed) = (Some(key), '\0');
                }
                None => match (found.take(), stem.pop()) {
                    (None, Some(last)) => failed = last,
                    (found, _) => return Ok(found.flatten()),
                },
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
    ) -> Result<Option<(Option<Key>, char)>, ClientError> {
        let (mut step, mut found) = (1, None);
        loop {
            let limit = found.as_ref().map(|(_, character)| *character);
            let distance = match limit {
                Some(limit) => (u32::from(limit) - u32::from(failed)) / 2,
                None if step > 64 => u32::from(char::MAX) - u32::from(failed),
                None => step.min(u32::from(char::MAX) - u32::from(failed)),
            };
            // This skips the surrogate code points, which are not characters.
            let next = (u32::from(failed) + distance..).find_map(char::from_u32);
            let next = next.filter(|next| *next > failed && Some(*next) != limit);
            let start = next.and_then(|next| Key::new(&format!("{stem}{next}")).ok());
            let Some((next, start)) = next.zip(start) else {
                return Ok(found.map(|(key, _)| (key, failed)));
            };
            let first = if query.end.as_ref().is_some_and(|end| start > *end) {
                Some(None)
            } else {
                let probe = PageQuery { start: Some(start), after: None, ..query.clone() };
                readable(self.first_key(&probe).await)?
            };
            match first {
                Some(key) => found = Some((key, next)),
                None => (failed, step) = (next, step.saturating_mul(2)),
            }
        }
    }

    /// Returns the first readable page of elements from `cursor`, which points to `position`. Moves
    /// `position` past the elements that it skips.
    pub(super) async fn elements(
        &self,
        key: &Key,
        cursor: Option<&str>,
        position: &mut u64,
    ) -> Result<Option<ElementsResponse>, ClientError> {
        let read = |limit| self.outage.retry(move || self.client.read_elements(key, cursor, limit));
        if let Some(page) = shrink(ELEMENTS_MAX, read).await? {
            return Ok(page);
        }

        // This needs only the collection's head.
        let Some(end) = self.element_at(key, u64::MAX).await? else { return Ok(None) };
        let length = end.length;
        if *position >= length {
            return read(1).await;
        }
        // Near positions are tried first, so that the search does not jump over readable elements.
        let (mut first, mut last, mut step) = (*position, length, 1_u64);
        let mut page = Some(end);
        while first < last {
            let probe = first + (step - 1).min((last - first) / 2);
            match readable(self.element_at(key, probe).await)? {
                Some(found) => (last, page) = (probe, found),
                None => (first, step) = (probe + 1, step.saturating_mul(2)),
            }
        }
        // An empty collection in the output would replace an intact copy at the destination.
        if *position == 0 && last == length {
            return read(1).await;
        }
        if last > *position {
            let from = *position + 1;
            self.report(&format!("the elements {from} to {last} of the collection {key:?}"));
        }
        *position = last;
        Ok(page)
    }

    async fn element_at(
        &self,
        key: &Key,
        position: u64,
    ) -> Result<Option<ElementsResponse>, ClientError> {
        let cursor = format!("@{position}");
        self.outage.retry(|| self.client.read_elements(key, Some(&cursor), 1)).await
    }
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

/// Halves the size of a page until it can be read. Returns `None` if even one item cannot.
async fn shrink<T, F: Future<Output = Result<T, ClientError>>>(
    mut limit: usize,
    read: impl Fn(usize) -> F,
) -> Result<Option<T>, ClientError> {
    loop {
        match readable(read(limit).await)? {
            None if limit > 1 => limit /= 2,
            page => return Ok(page),
        }
    }
}

fn readable<T>(result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match result {
        Err(error) if is_unreadable(&error) => Ok(None),
        result => result.map(Some),
    }
}
