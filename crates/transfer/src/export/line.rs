//! `Line`: an entry as an export writes it, taken apart for the forms that are made of it.

use anyhow::Context;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use kvstore_types::MediaType;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::json;

pub(super) struct Line {
    pub(super) key: String,
    pub(super) content: Content,
    pub(super) content_type: Option<String>,
    pub(super) expires_at: Option<String>,
}

pub(super) enum Content {
    /// With its line breaks.
    Document(String),
    Text(String),
    Base64(String),
}

#[derive(Deserialize)]
struct WireLine<'a> {
    key: String,
    #[serde(borrow)]
    value: &'a RawValue,
    encoding: Option<String>,
    content_type: Option<String>,
    expires_at: Option<String>,
}

impl Line {
    pub(super) fn parse(line: &[u8]) -> anyhow::Result<Self> {
        let WireLine { key, value, encoding, content_type, expires_at } =
            serde_json::from_slice(line).context(NO_ENTRY)?;
        let is_document =
            content_type.as_deref() == Some(MediaType::JSON) || !value.get().starts_with('"');
        let text = || serde_json::from_str::<String>(value.get()).context(NO_ENTRY);
        let content = match (is_document, encoding) {
            (true, None) => Content::Document(value.get().to_owned()),
            (true, Some(_)) => Content::Document(
                String::from_utf8(STANDARD.decode(text()?).context(NO_ENTRY)?).context(NO_ENTRY)?,
            ),
            (false, None) => Content::Text(text()?),
            (false, Some(_)) => Content::Base64(text()?),
        };
        let content_type =
            if is_document { Some(MediaType::JSON.to_owned()) } else { content_type };
        Ok(Self { key, content, content_type, expires_at })
    }
}

/// Appends a line. A document that is base64 in it, for its line breaks, is written without them.
pub(super) fn write_compact(line: &[u8], out: &mut Vec<u8>) -> anyhow::Result<()> {
    if memchr::memmem::find(line, b"\"encoding\":").is_some()
        && let Line { key, content: Content::Document(document), content_type, expires_at } =
            Line::parse(line)?
    {
        let more = [("content_type", content_type), ("expires_at", expires_at)];
        let more = more.into_iter().filter_map(|(name, text)| Some((name, json::string(&text?))));
        let members = [("key", json::string(&key)), ("value", json::on_one_line(&document))];
        out.extend_from_slice(json::object(members.into_iter().chain(more)).as_bytes());
    } else {
        out.extend_from_slice(line);
    }
    Ok(())
}

const NO_ENTRY: &str = "the server's page holds something that is no entry";
