//! Parses an exported NDJSON line so that it can be converted to another output format.

use std::sync::LazyLock;

use anyhow::Context;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use kvstore_client::CollectionSummary;
use kvstore_types::{CollectionKind, MediaType};
use memchr::memmem::Finder;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::{
    append_line::{AppendField, AppendLine},
    json,
};

pub(super) const INVALID_ENTRY: &str = "the server returned a page with an invalid entry";

pub(super) struct ExportLine {
    pub(super) key: String,
    pub(super) redis_name: Option<String>,
    pub(super) content: LineContent,
    pub(super) content_type: Option<String>,
    pub(super) expires_at: Option<String>,
}

pub(super) enum LineContent {
    /// A JSON document, with its original line breaks.
    Document(String),
    Text(String),
    Base64(String),
}

/// How a listed entry is exported.
pub(super) enum ListedForm {
    /// The entry can be imported as it is.
    Value,
    /// The entry does not contain the elements, because the server stores them in separate pages.
    PagedCollection,
    /// The entry contains all fields, but only an append can store their TTLs. The line has no line
    /// break.
    SmallHashWithTtls { append_line: Vec<u8> },
}

/// The value of a collection that is small enough to keep its elements in its entry.
#[derive(Deserialize)]
struct InlineHead<'a> {
    #[serde(borrow)]
    elements: &'a RawValue,
}

#[derive(Deserialize)]
struct WireLine<'a> {
    key: String,
    redis_name: Option<String>,
    #[serde(borrow)]
    value: &'a RawValue,
    encoding: Option<String>,
    content_type: Option<String>,
    expires_at: Option<String>,
}

impl ExportLine {
    pub(super) fn parse(line: &[u8]) -> anyhow::Result<Self> {
        let WireLine { key, redis_name, value, encoding, content_type, expires_at } =
            serde_json::from_slice(line).context(INVALID_ENTRY)?;

        // `value` is raw JSON, and `encoding` is present only for base64:
        //
        //   {"a":1}                               a document
        //   "hello" with the JSON media type      a document that consists of one string
        //   "..." with that type and `encoding`   a document in base64
        //   "hello"                               text
        //   "..." with `encoding`                 binary data, which stays in base64
        let is_document =
            content_type.as_deref() == Some(MediaType::JSON) || !value.get().starts_with('"');
        let content = if is_document {
            LineContent::Document(match encoding {
                None => with_spaces(line, value).context(INVALID_ENTRY)?.to_owned(),
                Some(_) => decode_document(value)?,
            })
        } else {
            match encoding {
                None => LineContent::Text(parse_string(value)?),
                Some(_) => LineContent::Base64(parse_string(value)?),
            }
        };

        let content_type =
            if is_document { Some(MediaType::JSON.to_owned()) } else { content_type };
        Ok(Self { key, redis_name, content, content_type, expires_at })
    }
}

/// Appends an NDJSON line to `out`. A document that was base64-encoded because it contains line
/// breaks is written as single-line JSON instead.
pub(super) fn write_compact(line: &[u8], out: &mut Vec<u8>) -> anyhow::Result<()> {
    match compacted(line)? {
        Some(compact_line) => out.extend_from_slice(compact_line.as_bytes()),
        None => out.extend_from_slice(line),
    }
    Ok(())
}

/// Returns the line with its document as single-line JSON, or `None` if it needs no change.
fn compacted(line: &[u8]) -> anyhow::Result<Option<String>> {
    let may_be_base64 = memchr::memmem::find(line, b"\"encoding\":").is_some();
    if !may_be_base64 {
        return Ok(None);
    }

    let ExportLine { key, redis_name, content, content_type, expires_at } =
        ExportLine::parse(line)?;
    let LineContent::Document(document) = content else { return Ok(None) };

    let required_fields = [("key", json::string(&key)), ("value", json::on_one_line(&document))];
    let optional_fields =
        [("content_type", content_type), ("expires_at", expires_at), ("redis_name", redis_name)];
    let present_fields =
        optional_fields.into_iter().filter_map(|(name, text)| Some((name, json::string(&text?))));
    Ok(Some(json::object(required_fields.into_iter().chain(present_fields))))
}

impl ListedForm {
    /// Determines the form of the entry in an NDJSON line.
    pub(super) fn of(line: &[u8]) -> anyhow::Result<Self> {
        // Only a line with one of kvstore's own media types can be a collection. Search for that
        // text first, because searching is much faster than parsing.
        static MEDIA_TYPE_FIELD: LazyLock<Finder<'static>> =
            LazyLock::new(|| Finder::new(b"\"content_type\":\"application/vnd.kvstore."));
        if MEDIA_TYPE_FIELD.find(line).is_none() {
            return Ok(Self::Value);
        }

        let ExportLine { key, redis_name, content, content_type, expires_at } =
            ExportLine::parse(line)?;
        let LineContent::Text(head) = content else { return Ok(Self::Value) };
        let Some(summary) = CollectionSummary::of(content_type.as_deref(), head.as_bytes()) else {
            return Ok(Self::Value);
        };

        if summary.is_paged {
            return Ok(Self::PagedCollection);
        }
        // Other small collections can be imported as values. A hash that gets here has field TTLs,
        // because a small hash without them is listed as a JSON object.
        if summary.kind != CollectionKind::Hash {
            return Ok(Self::Value);
        }

        let InlineHead { elements } = serde_json::from_str(&head).context(INVALID_ENTRY)?;
        let append = AppendField {
            kind: CollectionKind::Hash,
            replace: true,
            last_id: None,
            elements,
            groups: Vec::new(),
        };
        let line = AppendLine { _large: false, key, redis_name, append, expires_at };
        Ok(Self::SmallHashWithTtls { append_line: serde_json::to_vec(&line)? })
    }
}

/// Returns a document with the spaces around it, which belong to the stored value but which
/// `RawValue` omits. For `"value": 1 ,`, the result includes the space on each side of the `1`.
/// `document` must be borrowed from `line`, because its address determines its position.
fn with_spaces<'a>(line: &'a [u8], document: &RawValue) -> Option<&'a str> {
    let offset = document.get().as_ptr().addr().checked_sub(line.as_ptr().addr())?;
    let (before, from_document) = line.split_at_checked(offset)?;
    let after = from_document.get(document.get().len()..)?;

    let start = before.trim_ascii_end().len();
    let end = line.len() - after.trim_ascii_start().len();
    str::from_utf8(line.get(start..end)?).ok()
}

/// Decodes a document that was exported as base64.
fn decode_document(value: &RawValue) -> anyhow::Result<String> {
    let bytes = STANDARD.decode(parse_string(value)?).context(INVALID_ENTRY)?;
    String::from_utf8(bytes).context(INVALID_ENTRY)
}

fn parse_string(value: &RawValue) -> anyhow::Result<String> {
    serde_json::from_str(value.get()).context(INVALID_ENTRY)
}
