//! Parses an exported NDJSON line so that it can be converted to another output format.

use anyhow::Context;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use kvstore_types::MediaType;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::json;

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
        let WireLine { key, redis_name, value, encoding, mut content_type, expires_at } =
            serde_json::from_slice(line).context(INVALID_ENTRY)?;

        let is_base64 = encoding.is_some();
        let has_json_type = content_type.as_deref() == Some(MediaType::JSON);
        let is_string = value.get().starts_with('"');

        let content = if has_json_type || !is_string {
            content_type = Some(MediaType::JSON.to_owned());
            if is_base64 {
                LineContent::Document(decode_document(value)?)
            } else {
                LineContent::Document(with_spaces(line, value).context(INVALID_ENTRY)?.to_owned())
            }
        } else if is_base64 {
            LineContent::Base64(parse_string(value)?)
        } else {
            LineContent::Text(parse_string(value)?)
        };
        Ok(Self { key, redis_name, content, content_type, expires_at })
    }
}

/// Returns a document with the spaces around it, which belong to the stored value but which
/// `RawValue` omits. For `"value": 1 ,`, the result includes the space on each side of the `1`.
/// `document` must be borrowed from `line`, because its address determines its position.
fn with_spaces<'a>(line: &'a [u8], document: &RawValue) -> Option<&'a str> {
    let document = document.get();
    let document_start = document.as_ptr().addr().checked_sub(line.as_ptr().addr())?;
    let before = line.get(..document_start)?;
    let after = line.get(document_start + document.len()..)?;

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
