//! Pages whose entries stay in their JSON: for whoever only hands them on, in the order of keys and as fast as they come.

use std::borrow::Cow;

use bytes::Bytes;
use kvstore_types::{Key, Text, WireEntry};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::value::RawValue;

use crate::{
    ClientError, Pages,
    entry::ndjson_value,
    pages::NextPage,
    send::{AcceptedStatus, RetrySafety},
};

/// A page as it came. Where it ends is known before its entries are looked at, so that the next one can be asked for meanwhile.
#[derive(Debug, Clone)]
pub struct RawPage {
    body: Bytes,
    has_more: bool,
}

/// An entry of a raw page: its members as they stand in the answer.
#[derive(Debug, Clone, Copy)]
pub struct PageEntry<'a> {
    json: &'a str,
}

/// The entries of a page.
#[derive(Debug, Clone)]
pub struct RawEntries<'a>(Vec<&'a RawValue>);

/// What another store needs to have the same values under the same keys: no versions, revisions or times, but when they expire.
#[derive(Debug)]
pub struct RawValues<'a> {
    page: &'a str,
    entries: Vec<WireEntry<'a>>,
}

/// One of them.
#[derive(Debug)]
pub struct PageValue<'a> {
    page: &'a str,
    entry: &'a WireEntry<'a>,
}

#[derive(Deserialize)]
#[serde(bound(deserialize = "E: Deserialize<'de>"))]
struct WirePage<'a, E> {
    count: usize,
    results: Vec<E>,
    has_more: bool,
    #[serde(borrow, default)]
    next_cursor: Option<Cow<'a, str>>,
}

#[derive(Deserialize)]
struct WireTail<'a> {
    has_more: bool,
    #[serde(borrow, default)]
    next_cursor: Option<Cow<'a, str>>,
}

fn parse_key(entry: &WireEntry<'_>) -> Result<Key, ClientError> {
    let Text(name) = parse(entry.key.map_or("null", RawValue::get))?;
    Key::new(&name).map_err(|error| ClientError::BadAnswer(error.to_string()))
}

impl Pages {
    /// The next page, with its entries unread; it may be empty though others follow. `None` at the end. After an error the same page
    /// can be asked for again.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn next_raw(&mut self) -> Result<Option<RawPage>, ClientError> {
        let Some(url) = self.next_url() else { return Ok(None) };
        let response = self
            .client
            .send(RetrySafety::Read, AcceptedStatus::Success, || self.client.http.get(&url))
            .await?;
        let text = utf8(&response.body)?;
        // The members after the entries are found from the end: a quote inside a string is escaped, so this text is a member's name.
        let tail = text
            .rfind("\"has_more\":")
            .and_then(|at| text.get(at..))
            .map(|rest| format!("{{{rest}"));
        let next = match tail.as_deref().map(serde_json::from_str::<WireTail<'_>>) {
            Some(Ok(tail)) => {
                NextPage::after(tail.has_more, tail.next_cursor.map(Cow::into_owned))?
            }
            _ => {
                let page: WirePage<'_, IgnoredAny> = parse(text)?;
                NextPage::after(page.has_more, page.next_cursor.map(Cow::into_owned))?
            }
        };
        let has_more = !matches!(next, NextPage::End);
        self.next = next;
        Ok(Some(RawPage { body: response.body, has_more }))
    }
}

impl RawPage {
    /// Bytes of the whole answer.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.body.len()
    }

    /// Whether another page follows.
    #[must_use]
    pub const fn has_more(&self) -> bool {
        self.has_more
    }

    /// Finds its entries.
    ///
    /// # Errors
    /// The answer is not a page.
    pub fn entries(&self) -> Result<RawEntries<'_>, ClientError> {
        self.parse().map(RawEntries)
    }

    /// Finds what another store needs of its entries.
    ///
    /// # Errors
    /// The answer is not a page.
    pub fn values(&self) -> Result<RawValues<'_>, ClientError> {
        let entries: Vec<WireEntry<'_>> = self.parse()?;
        if entries.iter().any(|entry| entry.key.is_none()) {
            return Err(ClientError::BadAnswer("an entry has no key".into()));
        }
        Ok(RawValues { page: utf8(&self.body)?, entries })
    }

    /// Reads each entry as it is wanted, in one pass.
    fn parse<'a, E: Deserialize<'a>>(&'a self) -> Result<Vec<E>, ClientError> {
        let page: WirePage<'a, E> = parse(utf8(&self.body)?)?;
        if page.count != page.results.len() || page.has_more != self.has_more {
            return Err(ClientError::BadAnswer(format!(
                "a page says count {} and holds {}",
                page.count,
                page.results.len()
            )));
        }
        Ok(page.results)
    }
}

impl<'a> RawEntries<'a> {
    /// How many there are.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there is none.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Them, in order.
    pub fn iter(&self) -> impl Iterator<Item = PageEntry<'a>> {
        self.0.iter().map(|raw| PageEntry { json: raw.get() })
    }
}

impl<'a> PageEntry<'a> {
    /// The whole entry as the server wrote it. A JSON value in it may have line breaks.
    #[must_use]
    pub const fn json(&self) -> &'a str {
        self.json
    }

    /// Appends the whole entry as the server wrote it, on one line.
    pub fn write(&self, out: &mut Vec<u8>) {
        let value = if self.json.contains(['\n', '\r']) {
            parse::<WireEntry<'_>>(self.json).ok().and_then(|entry| entry.value)
        } else {
            None
        };
        let Some((before, value, after)) =
            value.and_then(|value| split_around_value(self.json, value))
        else {
            return out.extend_from_slice(self.json.as_bytes());
        };
        out.extend_from_slice(before.as_bytes());
        out.extend_from_slice(ndjson_value(value).as_bytes());
        out.extend_from_slice(after.as_bytes());
    }

    /// Its key.
    ///
    /// # Errors
    /// It is not an entry.
    pub fn key(&self) -> Result<Key, ClientError> {
        parse_key(&parse(self.json)?)
    }
}

impl RawValues<'_> {
    /// How many there are.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there is none.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Them, in order.
    pub fn iter(&self) -> impl Iterator<Item = PageValue<'_>> {
        self.entries.iter().map(|entry| PageValue { page: self.page, entry })
    }
}

impl PageValue<'_> {
    /// Its key.
    ///
    /// # Errors
    /// It is none.
    pub fn key(&self) -> Result<Key, ClientError> {
        parse_key(self.entry)
    }

    /// Appends it as an object.
    pub fn write(&self, out: &mut Vec<u8>) {
        let WireEntry { key, value, encoding, content_type, expires_at, .. } = self.entry;
        out.extend_from_slice(b"{\"key\":");
        out.extend_from_slice(key.map_or("null", RawValue::get).as_bytes());
        if let Some(value) = value {
            out.extend_from_slice(b",\"value\":");
            let value =
                split_around_value(self.page, value).map_or(value.get(), |(_, value, _)| value);
            out.extend_from_slice(ndjson_value(value).as_bytes());
        }
        for (name, raw) in [
            (&b",\"encoding\":"[..], encoding),
            (b",\"content_type\":", content_type),
            (b",\"expires_at\":", expires_at),
        ] {
            if let Some(raw) = raw {
                out.extend_from_slice(name);
                out.extend_from_slice(raw.get().as_bytes());
            }
        }
        out.push(b'}');
    }
}

/// What stands before a value, the value, and what comes after it. The white space around a document is a part of it, and the server
/// writes none of its own.
fn split_around_value<'a>(json: &'a str, value: &RawValue) -> Option<(&'a str, &'a str, &'a str)> {
    let from = value.get().as_ptr().addr().checked_sub(json.as_ptr().addr())?;
    let before = json.get(..from)?.trim_ascii_end();
    let after = json.get(from + value.get().len()..)?.trim_ascii_start();
    Some((before, json.get(before.len()..json.len() - after.len())?, after))
}

fn utf8(body: &[u8]) -> Result<&str, ClientError> {
    std::str::from_utf8(body).map_err(|_| ClientError::BadAnswer("it is not UTF-8".into()))
}

fn parse<'a, T: Deserialize<'a>>(text: &'a str) -> Result<T, ClientError> {
    serde_json::from_str(text)
        .map_err(|error| ClientError::BadAnswer(format!("its body can't be read: {error}")))
}
