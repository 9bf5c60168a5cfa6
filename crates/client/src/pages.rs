//! Reads a range of keys one page at a time.

use kvstore_types::Key;
use serde::Deserialize;

use crate::{
    Client, ClientError, Entry,
    elements::FIELD_TTLS,
    entry::ResponseEntry,
    response::{AcceptedStatus, BufferedResponse},
    send::RetrySafety,
};

/// The range, filter and options of a paginated read.
#[derive(Debug, Clone, Default)]
pub struct PageQuery {
    /// The first key, inclusive.
    pub start: Option<Key>,
    /// The last key, inclusive.
    pub end: Option<Key>,
    /// An exclusive starting point. The first page starts after this key, whether or not it exists.
    pub after: Option<Key>,
    /// Returns only keys that start with this prefix.
    pub prefix: Option<String>,
    /// Returns only keys that contain this exact substring. A page may then be empty even though
    /// more pages follow.
    pub contains: Option<String>,
    /// The maximum number of entries per page. The server also enforces its own limit.
    pub page_entries_max: Option<usize>,
    /// Returns keys in descending order.
    pub reverse: bool,
    /// Omits the values.
    pub keys_only: bool,
}

/// A paginated reader of a key range. A key that exists for the entire scan is returned exactly
/// once.
#[derive(Debug)]
pub struct Pages {
    client: Client,
    query: Vec<(&'static str, String)>,
    limit: Option<usize>,
    pub(crate) wants_redis_names: bool,
    wants_field_ttls: bool,
    pub(crate) next: NextPage,
}

/// Where the next page starts.
#[derive(Debug)]
pub(crate) enum NextPage {
    First,
    After(String),
    End,
}

impl NextPage {
    pub(crate) fn from_response(
        has_more: bool,
        cursor: Option<String>,
    ) -> Result<Self, ClientError> {
        if has_more != cursor.is_some() {
            return Err(ClientError::BadAnswer(
                "a page has inconsistent has_more and next_cursor fields".into(),
            ));
        }
        Ok(cursor.map_or(Self::End, Self::After))
    }
}

#[derive(Deserialize)]
struct PageResponse {
    count: usize,
    results: Vec<ResponseEntry>,
    has_more: bool,
    next_cursor: Option<String>,
}

impl Client {
    /// Returns a paginated reader of a key range. No request is sent until you read the first page.
    #[must_use]
    pub fn pages(&self, query: &PageQuery) -> Pages {
        let next = query
            .after
            .as_ref()
            .map_or(NextPage::First, |after| NextPage::After(after.as_str().into()));
        Pages {
            client: self.clone(),
            query: query.to_pairs(),
            limit: query.page_entries_max,
            wants_redis_names: false,
            wants_field_ttls: false,
            next,
        }
    }
}

impl Pages {
    /// Lists a hash that has field TTLs as a collection instead of as a JSON object. Use
    /// [`CollectionSummary`](crate::CollectionSummary) to recognize it, and
    /// [`Client::read_elements_with_field_ttls`] to read it.
    #[must_use]
    pub const fn with_field_ttls(mut self) -> Self {
        self.wants_field_ttls = true;
        self
    }

    /// Returns the next page, or `None` after the last one. A page may be empty even though more
    /// pages follow. After an error, you can call this again to retry the same page.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn next_page(&mut self) -> Result<Option<Vec<Entry>>, ClientError> {
        let Some(response) = self.request_page(&[]).await? else { return Ok(None) };
        let page: PageResponse = response.json()?;
        if page.count != page.results.len() {
            return Err(ClientError::BadAnswer(format!(
                "a page has count {} but contains {} entries",
                page.count,
                page.results.len()
            )));
        }

        self.next = NextPage::from_response(page.has_more, page.next_cursor)?;
        Ok(Some(page.results.into_iter().map(|entry| entry.0).collect()))
    }

    /// Like [`Self::next_page`], but returns only the number of keys on the page.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn count_next(&mut self) -> Result<Option<u64>, ClientError> {
        let Some(response) = self.fetch(&[("count_only", "true".into())]).await? else {
            return Ok(None);
        };
        let page: PageResponse = response.json()?;
        self.next = NextPage::from_response(page.has_more, page.next_cursor)?;
        Ok(Some(page.count as u64))
    }

    /// Sets the maximum number of entries for all following pages.
    pub fn limit(&mut self, page_entries_max: usize) {
        self.limit = Some(page_entries_max);
    }

    /// Requests the next page with additional parameters. Returns `None` after the last page.
    pub(crate) async fn request_page(
        &self,
        extra_parameters: &[(&'static str, String)],
    ) -> Result<Option<BufferedResponse>, ClientError> {
        let mut parameters = extra_parameters.to_vec();
        if self.wants_field_ttls {
            parameters.push((FIELD_TTLS, "true".into()));
        }
        self.fetch(&parameters).await
    }

    async fn fetch(
        &self,
        extra_parameters: &[(&'static str, String)],
    ) -> Result<Option<BufferedResponse>, ClientError> {
        let Some(url) = self.next_page_url(extra_parameters) else { return Ok(None) };
        let response = self
            .client
            .send(RetrySafety::Read, AcceptedStatus::Success, || self.client.http.get(&url))
            .await?;
        Ok(Some(response))
    }

    /// Returns the URL of the next page, or `None` after the last page.
    fn next_page_url(&self, extra_parameters: &[(&'static str, String)]) -> Option<String> {
        let mut query = [&self.query, extra_parameters].concat();
        if let Some(limit) = self.limit {
            query.push(("limit", limit.to_string()));
        }
        match &self.next {
            NextPage::End => return None,
            NextPage::First => {}
            NextPage::After(cursor) => query.push(("cursor", cursor.clone())),
        }

        Some(self.client.address.range(&query))
    }
}

impl PageQuery {
    pub(crate) fn to_pairs(&self) -> Vec<(&'static str, String)> {
        let mut pairs = Vec::new();
        if let Some(start) = &self.start {
            pairs.push(("start", start.as_str().into()));
        }
        if let Some(end) = &self.end {
            pairs.push(("end", end.as_str().into()));
        }
        if let Some(prefix) = &self.prefix {
            pairs.push(("prefix", prefix.clone()));
        }
        if let Some(substring) = &self.contains {
            pairs.push(("contains", substring.clone()));
        }

        if self.reverse {
            pairs.push(("reverse", "true".into()));
        }
        if self.keys_only {
            pairs.push(("keys_only", "true".into()));
        }
        pairs
    }
}
