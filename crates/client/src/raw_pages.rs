//! Pages whose entries remain raw JSON, for callers that only forward entries and need maximum
//! throughput.

use std::{borrow::Cow, collections::HashMap};

use bytes::Bytes;
use kvstore_types::WireEntry;
use serde::{Deserialize, de::IgnoredAny};

use crate::{
    ClientError, Pages,
    pages::NextPage,
    raw_entries::RawEntries,
    raw_json::{parse, utf8},
    raw_values::RawValues,
    response::BufferedResponse,
};

/// A page as it was received. Its cursor is extracted without parsing the entries, so the next page
/// can be requested while this one is processed.
#[derive(Debug, Clone)]
pub struct RawPage {
    body: Bytes,
    has_more: bool,
}

#[derive(Deserialize)]
#[serde(bound(deserialize = "E: Deserialize<'de>"))]
struct RawPageResponse<'a, E> {
    count: usize,
    results: Vec<E>,
    has_more: bool,
    #[serde(borrow, default)]
    next_cursor: Option<Cow<'a, str>>,
}

/// The fields that follow the entries of a page.
#[derive(Deserialize)]
struct WireTail<'a> {
    has_more: bool,
    #[serde(borrow, default)]
    next_cursor: Option<Cow<'a, str>>,
}

impl Pages {
    /// Makes the raw pages include [`RawPage::redis_names`].
    #[must_use]
    pub const fn with_redis_names(mut self) -> Self {
        self.wants_redis_names = true;
        self
    }

    /// Returns the next page without parsing its entries, or `None` after the last one. A page may
    /// be empty even though more pages follow. After an error, you can call this again to retry the
    /// same page.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn next_raw(&mut self) -> Result<Option<RawPage>, ClientError> {
        let Some(response) = self.request_raw_page().await? else { return Ok(None) };

        self.next = parse_next_page(utf8(&response.body)?)?;
        let has_more = !matches!(self.next, NextPage::End);
        Ok(Some(RawPage { body: response.body, has_more }))
    }

    /// Requests the next page, with the original Redis names if they are wanted.
    async fn request_raw_page(&self) -> Result<Option<BufferedResponse>, ClientError> {
        if self.wants_redis_names {
            return self.request_page(&[("redis_names", "true".into())]).await;
        }
        self.request_page(&[]).await
    }
}

impl RawPage {
    pub(crate) const fn new(body: Bytes, has_more: bool) -> Self {
        Self { body, has_more }
    }

    /// Returns the size of the response body in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.body.len()
    }

    /// Returns whether another page follows.
    #[must_use]
    pub const fn has_more(&self) -> bool {
        self.has_more
    }

    /// Returns the original Redis name of each shortened key, with binary data
    /// [escaped](kvstore_types::escape).
    ///
    /// # Errors
    /// Fails if the response is not a valid page.
    pub fn redis_names(&self) -> Result<HashMap<String, String>, ClientError> {
        #[derive(Deserialize)]
        struct WireNames {
            #[serde(default)]
            redis_names: HashMap<String, String>,
        }

        let text = utf8(&self.body)?;
        // Most pages have no names, and need not be parsed. If `redis_names` is the field directly
        // before `has_more`, the text shows whether it is empty.
        if let Some((before_tail, _)) = text.rsplit_once(",\"has_more\":")
            && before_tail.ends_with("\"redis_names\":{}")
        {
            return Ok(HashMap::new());
        }

        parse(text).map(|page: WireNames| page.redis_names)
    }

    /// Splits the page into its entries.
    ///
    /// # Errors
    /// Fails if the response is not a valid page.
    pub fn entries(&self) -> Result<RawEntries<'_>, ClientError> {
        self.parse_entries().map(RawEntries)
    }

    /// Extracts the keys, values and expiry times of the page.
    ///
    /// # Errors
    /// Fails if the response is not a valid page.
    pub fn values(&self) -> Result<RawValues<'_>, ClientError> {
        let entries: Vec<WireEntry<'_>> = self.parse_entries()?;
        if entries.iter().any(|entry| entry.key.is_none()) {
            return Err(ClientError::BadAnswer("an entry has no key".into()));
        }
        Ok(RawValues { page: utf8(&self.body)?, entries })
    }

    /// Parses all entries as type `E` in one pass.
    fn parse_entries<'a, E: Deserialize<'a>>(&'a self) -> Result<Vec<E>, ClientError> {
        let page: RawPageResponse<'a, E> = parse(utf8(&self.body)?)?;
        if page.count != page.results.len() || page.has_more != self.has_more {
            return Err(ClientError::BadAnswer(format!(
                "a page has count {} but contains {} entries",
                page.count,
                page.results.len()
            )));
        }
        Ok(page.results)
    }
}

/// Returns where the page after `text` starts. The whole page is parsed only if its last fields
/// cannot be parsed on their own.
fn parse_next_page(text: &str) -> Result<NextPage, ClientError> {
    // Search from the end for the fields that follow the entries. Quotes inside strings are
    // escaped, so a match is always a field name.
    if let Some(start) = text.rfind("\"has_more\":")
        && let Some(last_fields) = text.get(start..)
    {
        // The last fields already end with the page's closing brace, so add only an opening brace.
        let object = format!("{{{last_fields}");
        if let Ok(tail) = serde_json::from_str::<WireTail<'_>>(&object) {
            return NextPage::from_response(tail.has_more, tail.next_cursor.map(Cow::into_owned));
        }
    }

    let page: RawPageResponse<'_, IgnoredAny> = parse(text)?;
    NextPage::from_response(page.has_more, page.next_cursor.map(Cow::into_owned))
}
