//! Reads the present state of an exported range from the server.

use std::collections::VecDeque;

use anyhow::Context;
use kvstore_client::{Client, PageQuery, Pages, RawPage};
use kvstore_types::{
    CollectionKind, Key, Revision,
    limits::{ELEMENTS_MAX, PAGE_ENTRIES_MAX},
};

use super::{
    feed::{FeedFollower, WrittenKeys},
    fingerprint::{Fingerprint, Millis},
    ledger::FingerprintForm,
    listed_entry::{ListedEntry, ListedFields},
};
use crate::{
    export::{
        line::INVALID_ENTRY,
        paging::{PageFetcher, fetch_with_retries},
    },
    retry::OutageTracker,
};

/// How far the `Date` header can be behind, because it is rounded down to seconds and cached.
const DATE_LAG_MAX: Millis = 2_000;

pub(in crate::export) struct ExportedRange {
    client: Client,
    outage: OutageTracker,
    query: PageQuery,
}

impl ExportedRange {
    /// `query` must be the whole range, also if the export was resumed.
    pub(in crate::export) fn new(fetcher: &PageFetcher<'_>, query: PageQuery) -> Self {
        Self { client: fetcher.client.clone(), outage: fetcher.outage.clone(), query }
    }

    /// Starts at the end of the change feed. Returns `None` if the feed cannot be read.
    pub(in crate::export) async fn follow_feed(&self) -> Option<FeedFollower> {
        FeedFollower::start(&self.client, &self.query).await
    }

    /// Starts a second listing, which omits the values.
    pub(super) fn list_revisions(&self) -> ObservedRevisions<'_> {
        let query = PageQuery {
            keys_only: true,
            page_entries_max: Some(PAGE_ENTRIES_MAX),
            ..self.query.clone()
        };
        let listing = Some((self.client.pages(&query), &self.outage));
        ObservedRevisions { fetched: VecDeque::new(), listing }
    }

    /// Returns a time that is not earlier than the server's clock.
    pub(super) async fn server_time(&self) -> anyhow::Result<Millis> {
        let query = PageQuery { keys_only: true, page_entries_max: Some(1), ..self.query.clone() };
        let sent_at = self.first_page(&query).await?.sent_at();
        Ok(Millis::try_from(sent_at)? * 1_000 + DATE_LAG_MAX)
    }

    /// Returns the present fingerprint of a key, for a comparison with a record of this form.
    pub(super) async fn fingerprint(
        &self,
        key: &Key,
        form: FingerprintForm,
    ) -> anyhow::Result<Fingerprint> {
        let query =
            PageQuery { start: Some(key.clone()), end: Some(key.clone()), ..PageQuery::default() };
        let page = self.first_page(&query).await?;
        let values = page.values()?;
        let Some(value) = values.iter().next() else { return Ok(Fingerprint::default()) };

        let entry = ListedEntry::parse(value.fields())?;
        if form == FingerprintForm::Value {
            return entry.value_fingerprint();
        }

        let expires_at = entry.expires_at.as_deref();
        let mut fingerprint = Fingerprint::default();
        match entry.hash_fields()? {
            None => fingerprint = entry.object_fields_fingerprint()?,
            Some(ListedFields::Inline(fields)) => fingerprint.add_elements(&fields, expires_at)?,
            Some(ListedFields::Paged) => self.add_pages(key, expires_at, &mut fingerprint).await?,
        }
        Ok(fingerprint)
    }

    /// Adds the fields of a paged hash, until its last page or until it has been replaced.
    async fn add_pages(
        &self,
        key: &Key,
        expires_at: Option<&str>,
        fingerprint: &mut Fingerprint,
    ) -> anyhow::Result<()> {
        let mut cursor = None;
        loop {
            let read =
                || self.client.read_elements_with_field_ttls(key, cursor.as_deref(), ELEMENTS_MAX);
            let page = match self.outage.retry(read).await {
                Ok(Some(page)) if page.kind == CollectionKind::Hash => page,
                Ok(_) => return Ok(()),
                Err(error) if matches!(error.status(), Some(400 | 409)) => return Ok(()),
                Err(error) => return Err(error.into()),
            };

            fingerprint.add_elements(&page.elements, expires_at)?;
            cursor = page.next_cursor;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    async fn first_page(&self, query: &PageQuery) -> anyhow::Result<RawPage> {
        let read = || async { self.client.pages(query).with_field_ttls().next_raw().await };
        self.outage.retry(read).await?.context(INVALID_ENTRY)
    }
}

/// The revisions of keys at the end of an export, in key order. A deleted key has none.
pub(super) struct ObservedRevisions<'a> {
    fetched: VecDeque<(Key, Option<Revision>)>,
    /// The listing that they come from, unless they come from the change feed.
    listing: Option<(Pages, &'a OutageTracker)>,
}

impl ObservedRevisions<'_> {
    pub(super) fn of_written_keys(keys: WrittenKeys) -> Self {
        Self { fetched: keys.into_iter().collect(), listing: None }
    }

    /// Returns whether a key that is not reported is missing. Otherwise, it has not been written.
    pub(super) const fn has_all_keys(&self) -> bool {
        self.listing.is_some()
    }

    /// Returns the next key and its revision if `is_due` accepts that key.
    pub(super) async fn next_if(
        &mut self,
        is_due: impl Fn(&Key) -> bool,
    ) -> anyhow::Result<Option<(Key, Option<Revision>)>> {
        while self.fetched.is_empty()
            && let Some((pages, outage)) = &mut self.listing
            && let Some(page) = fetch_with_retries(pages, outage).await?
        {
            for value in page.values()?.iter() {
                let ListedEntry { key, revision, .. } = ListedEntry::parse(value.fields())?;
                self.fetched.push_back((key, Some(revision)));
            }
        }
        Ok(self.fetched.pop_front_if(|(key, _)| is_due(key)))
    }
}
