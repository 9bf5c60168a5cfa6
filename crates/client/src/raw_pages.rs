//! Pages whose entries remain raw JSON, for callers that only forward entries and need maximum
//! throughput.
//!
//! `Pages::next_raw` returns a `RawPage`, which offers two views of the same response:
//!
//! - `entries` returns `RawEntries`, whose `PageEntry` items are the complete entries.
//! - `values` returns `RawValues`, whose `PageValue` items omit the version, the revision and the
//!   creation and update times.
//!
//! Both kinds of items have a `write` method that appends the item as one line of JSON.

use std::{borrow::Cow, collections::HashMap};

use bytes::Bytes;
use kvstore_types::{JsonString, Key, WireEntry};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::value::RawValue;

use crate::{ClientError, Pages, entry::ndjson_value, pages::NextPage, response::BufferedResponse};

/// A page as it was received. Its cursor is extracted without parsing the entries, so the next page
/// can be requested while this one is processed.
#[derive(Debug, Clone)]
pub struct RawPage {
    body: Bytes,
    has_more: bool,
}

/// An entry of a raw page, as the JSON text from the response.
#[derive(Debug, Clone, Copy)]
pub struct PageEntry<'a> {
    json: &'a str,
}

/// The entries of a raw page.
#[derive(Debug, Clone)]
pub struct RawEntries<'a>(Vec<&'a RawValue>);

/// The keys, values and expiry times of a page, which are enough to copy its data to another store.
/// Versions, revisions and other timestamps are omitted.
#[derive(Debug)]
pub struct RawValues<'a> {
    page: &'a str,
    entries: Vec<WireEntry<'a>>,
}

/// One item of [`RawValues`].
#[derive(Debug)]
pub struct PageValue<'a> {
    page: &'a str,
    entry: &'a WireEntry<'a>,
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
    /// Makes the raw pages include [`RawPage::redis_names`]. Also call [`Self::with_field_ttls`], or
    /// else a page fails with status 409 if it contains a hash with field TTLs.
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

    /// Requests the next page, with the original Redis names if they are wanted and supported.
    async fn request_raw_page(&mut self) -> Result<Option<BufferedResponse>, ClientError> {
        loop {
            let names_parameter = self.wants_redis_names.then(|| ("redis_names", "true".into()));
            let result = self.request_page(names_parameter.as_slice()).await;

            let is_bad_request = result.as_ref().is_err_and(|error| error.status() == Some(400));
            let rejects_names = self.wants_redis_names && is_bad_request;
            if !rejects_names {
                return result;
            }

            // An older server stores no Redis names, so repeat the request without asking for them.
            self.wants_redis_names = false;
        }
    }
}

impl RawPage {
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
        self.parse().map(RawEntries)
    }

    /// Extracts the keys, values and expiry times of the page.
    ///
    /// # Errors
    /// Fails if the response is not a valid page.
    pub fn values(&self) -> Result<RawValues<'_>, ClientError> {
        let entries: Vec<WireEntry<'_>> = self.parse()?;
        if entries.iter().any(|entry| entry.key.is_none()) {
            return Err(ClientError::BadAnswer("an entry has no key".into()));
        }
        Ok(RawValues { page: utf8(&self.body)?, entries })
    }

    /// Parses all entries as type `E` in one pass.
    fn parse<'a, E: Deserialize<'a>>(&'a self) -> Result<Vec<E>, ClientError> {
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

impl<'a> RawEntries<'a> {
    /// Returns the number of entries.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether there are no entries.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the entries in order.
    pub fn iter(&self) -> impl Iterator<Item = PageEntry<'a>> {
        self.0.iter().map(|raw| PageEntry { json: raw.get() })
    }
}

impl<'a> PageEntry<'a> {
    /// Returns the complete entry as the server sent it. A JSON value in it may contain line
    /// breaks.
    #[must_use]
    pub const fn json(&self) -> &'a str {
        self.json
    }

    /// Appends the complete entry as a single line. A value with line breaks is encoded as base64.
    pub fn write(&self, out: &mut Vec<u8>) {
        let Some(ValueSplit { before, value, after }) = self.split_if_multiline() else {
            out.extend_from_slice(self.json.as_bytes());
            return;
        };

        out.extend_from_slice(before.as_bytes());
        out.extend_from_slice(ndjson_value(value).as_bytes());
        out.extend_from_slice(after.as_bytes());
    }

    /// Returns the entry's key.
    ///
    /// # Errors
    /// Fails if the JSON is not a valid entry.
    pub fn key(&self) -> Result<Key, ClientError> {
        parse_key(&parse(self.json)?)
    }

    /// Splits the entry around its value if the entry contains a line break. JSON that is not an
    /// entry with a value is not split, because [`Self::write`] cannot return an error.
    fn split_if_multiline(&self) -> Option<ValueSplit<'a>> {
        if !self.json.contains(['\n', '\r']) {
            return None;
        }

        let entry: WireEntry<'_> = parse(self.json).ok()?;
        split_around_value(self.json, entry.value?)
    }
}

impl RawValues<'_> {
    /// Returns the number of values.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether there are no values.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Iterates over the values in order.
    pub fn iter(&self) -> impl Iterator<Item = PageValue<'_>> {
        self.entries.iter().map(|entry| PageValue { page: self.page, entry })
    }
}

impl PageValue<'_> {
    /// Returns the item's key.
    ///
    /// # Errors
    /// Fails if the key is invalid.
    pub fn key(&self) -> Result<Key, ClientError> {
        parse_key(self.entry)
    }

    /// Appends the item as a JSON object.
    pub fn write(&self, out: &mut Vec<u8>) {
        let WireEntry { key, value, encoding, content_type, expires_at, .. } = self.entry;
        out.extend_from_slice(b"{\"key\":");
        // `RawPage::values` has checked that every entry has a key.
        out.extend_from_slice(key.map_or("null", RawValue::get).as_bytes());

        if let Some(value) = value {
            out.extend_from_slice(b",\"value\":");
            let text =
                split_around_value(self.page, value).map_or(value.get(), |split| split.value);
            out.extend_from_slice(ndjson_value(text).as_bytes());
        }

        write_optional_field(out, b",\"encoding\":", *encoding);
        write_optional_field(out, b",\"content_type\":", *content_type);
        write_optional_field(out, b",\"expires_at\":", *expires_at);
        out.push(b'}');
    }
}

/// JSON text that has been split around one of its values.
pub(crate) struct ValueSplit<'a> {
    pub(crate) before: &'a str,
    /// The value, including the whitespace around it.
    pub(crate) value: &'a str,
    pub(crate) after: &'a str,
}

/// Splits `json` into the text before `value`, the value, and the text after it. Whitespace around
/// the value counts as part of it, because the server adds no whitespace itself.
///
/// `value` must be borrowed from `json`, because its address determines its position.
pub(crate) fn split_around_value<'a>(json: &'a str, value: &RawValue) -> Option<ValueSplit<'a>> {
    let start = value.get().as_ptr().addr().checked_sub(json.as_ptr().addr())?;
    let end = start + value.get().len();

    let before = json.get(..start)?.trim_ascii_end();
    let after = json.get(end..)?.trim_ascii_start();
    let value = json.get(before.len()..json.len() - after.len())?;
    Some(ValueSplit { before, value, after })
}

fn write_optional_field(out: &mut Vec<u8>, prefix: &[u8], raw: Option<&RawValue>) {
    if let Some(raw) = raw {
        out.extend_from_slice(prefix);
        out.extend_from_slice(raw.get().as_bytes());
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

fn parse_key(entry: &WireEntry<'_>) -> Result<Key, ClientError> {
    // A missing key is parsed as `null`, which fails because it is not a string.
    let JsonString(name) = parse(entry.key.map_or("null", RawValue::get))?;
    Key::new(&name).map_err(|error| ClientError::BadAnswer(error.to_string()))
}

fn utf8(body: &[u8]) -> Result<&str, ClientError> {
    std::str::from_utf8(body)
        .map_err(|_| ClientError::BadAnswer("the body is not valid UTF-8".into()))
}

fn parse<'a, T: Deserialize<'a>>(text: &'a str) -> Result<T, ClientError> {
    serde_json::from_str(text)
        .map_err(|error| ClientError::BadAnswer(format!("the body cannot be parsed: {error}")))
}
