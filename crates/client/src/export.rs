//! Reads a range from one snapshot of the store, as a stream of parts. Each part is one line of the
//! response. It is parsed in a separate step, so that the next part can arrive in the meantime.

use std::{collections::HashSet, io::BufRead};

use bytes::{Buf, Bytes};
use kvstore_types::{Key, limits::CLIENT_ANSWER_BYTES_MAX};
use reqwest::header::CONTENT_TYPE;
use serde::Deserialize;

use crate::{
    Client, ClientError, ElementsResponse, PageQuery, Problem, RawPage, WriteOutcome,
    elements::WireElementsResponse,
    raw_json::{parse, utf8},
    response::AcceptedStatus,
};

const MEDIA_TYPE: &[u8] = b"application/x-ndjson";

/// An export that is being received. The server ends it if you read nothing for 30 seconds.
#[derive(Debug)]
pub struct ExportStream {
    client: Client,
    response: reqwest::Response,
    /// The received bytes that follow `line`.
    unread: Bytes,
    /// The start of the next line.
    line: Vec<u8>,
}

/// A part of an export as it was received, which is one line of JSON with its line break.
#[derive(Debug, Clone)]
pub struct RawExportPart(pub Bytes);

/// A part of an export.
#[derive(Debug)]
pub enum ExportPart {
    /// A page with Redis names and field TTLs. The elements of its large collections come later.
    Entries {
        /// The entries.
        page: RawPage,
        /// The keys of the JSON objects that the server stores as paged hashes.
        paged_hashes: HashSet<String>,
    },
    /// A page of a large collection.
    Elements(ExportedElements),
    /// The code of each library of Redis functions.
    Libraries(Vec<String>),
}

/// A page of a large collection's elements or consumer groups.
#[derive(Debug)]
#[non_exhaustive]
pub struct ExportedElements {
    /// The key of the collection.
    pub key: Key,
    /// The original Redis name, if the key is a shortened name.
    pub redis_name: Option<String>,
    /// When the key expires.
    pub expires_at: Option<String>,
    /// Whether the collection starts with this page.
    pub is_first: bool,
    /// Whether the collection ends with this page.
    pub is_last: bool,
    /// The elements, with the TTLs of hash fields.
    pub page: ElementsResponse,
}

impl Client {
    /// Starts an export of the range that the `start`, `end` and `prefix` of `query` select.
    ///
    /// # Errors
    /// See [`ClientError`]. Status 501 means that the store has no snapshots.
    pub async fn export(&self, query: &PageQuery) -> Result<ExportStream, ClientError> {
        let url = self.address.export(&query.to_pairs());
        let response = self.send_streamed(|| self.http.get(&url)).await?;

        let media_type = response.headers().get(CONTENT_TYPE);
        if !media_type.is_some_and(|media_type| media_type.as_bytes().starts_with(MEDIA_TYPE)) {
            // This reports the maintenance page of a proxy as an outage.
            self.buffer_response(response, AcceptedStatus::Success).await?;
            return Err(ClientError::BadAnswer("the body is not an export".into()));
        }
        Ok(ExportStream { client: self.clone(), response, unread: Bytes::new(), line: Vec::new() })
    }
}

impl ExportStream {
    /// Returns the next part, or `None` once the server has confirmed that the export is complete.
    ///
    /// # Errors
    /// See [`ClientError`]. The export cannot continue after an error.
    pub async fn next_part(&mut self) -> Result<Option<RawExportPart>, ClientError> {
        #[derive(Deserialize)]
        struct WireError {
            problem: Problem,
        }

        let part = RawExportPart(self.next_line().await?);
        match part.kind() {
            Some(b"end") => Ok(None),
            Some(b"error") => Err(error_of(parse::<WireError>(utf8(&part.0)?)?.problem)),
            _ => Ok(Some(part)),
        }
    }

    async fn next_line(&mut self) -> Result<Bytes, ClientError> {
        loop {
            // Reading from memory cannot fail.
            let length = self.unread.as_ref().read_until(b'\n', &mut self.line).unwrap_or(0);
            self.unread.advance(length);
            if self.line.ends_with(b"\n") {
                return Ok(std::mem::take(&mut self.line).into());
            }
            if self.line.len() > CLIENT_ANSWER_BYTES_MAX {
                return Err(ClientError::BadAnswer(format!(
                    "a line is longer than {CLIENT_ANSWER_BYTES_MAX} bytes"
                )));
            }

            let chunk = self.response.chunk().await;
            let chunk = chunk.map_err(|error| self.client.transport_error(&error))?;
            self.unread = chunk.ok_or_else(|| ClientError::Interrupted {
                url: self.client.url().to_owned(),
                reason: "the export ended without its closing line".to_owned(),
            })?;
        }
    }
}

impl RawExportPart {
    /// Parses the part, except for the entries of a page.
    ///
    /// # Errors
    /// Fails if the line is not a valid part.
    pub fn parse(&self) -> Result<ExportPart, ClientError> {
        let text = utf8(&self.0)?;
        match self.kind() {
            Some(b"entries") => self.parse_entries(text),
            Some(b"elements") => parse_elements(text).map(ExportPart::Elements),
            Some(b"libraries") => parse_libraries(text).map(ExportPart::Libraries),
            _ => Err(ClientError::BadAnswer("a line of the export has an unknown kind".into())),
        }
    }

    /// Returns the value of the first field.
    fn kind(&self) -> Option<&[u8]> {
        self.0.strip_prefix(b"{\"kind\":\"")?.split(|byte| *byte == b'"').next()
    }

    fn parse_entries(&self, text: &str) -> Result<ExportPart, ClientError> {
        #[derive(Deserialize)]
        struct WireTail {
            paged_hashes: HashSet<String>,
            has_more: bool,
        }

        // No name that follows the entries is that of an array, so the last match is the page's field.
        let tail = text.rfind("\"paged_hashes\":[").and_then(|start| text.get(start..));
        let WireTail { paged_hashes, has_more } = parse(&format!("{{{}", tail.unwrap_or("}")))?;
        Ok(ExportPart::Entries { page: RawPage::new(self.0.clone(), has_more), paged_hashes })
    }
}

fn parse_elements(text: &str) -> Result<ExportedElements, ClientError> {
    #[derive(Deserialize)]
    struct WireStart {
        first: bool,
        last: bool,
        redis_name: Option<String>,
        expires_at: Option<String>,
        key: String,
    }

    // These fields precede `type`, so they can be parsed without passing the elements a second time.
    let (start, _) = text.split_once(",\"type\":").unwrap_or_default();
    let WireStart { first, last, redis_name, expires_at, key } = parse(&format!("{start}}}"))?;

    Ok(ExportedElements {
        key: Key::new(&key).map_err(|error| ClientError::BadAnswer(error.to_string()))?,
        redis_name,
        expires_at,
        is_first: first,
        is_last: last,
        page: parse::<WireElementsResponse>(text)?.into(),
    })
}

fn parse_libraries(text: &str) -> Result<Vec<String>, ClientError> {
    #[derive(Deserialize)]
    struct WireLibraries {
        libraries: Vec<WireLibrary>,
    }

    #[derive(Deserialize)]
    struct WireLibrary {
        code: String,
    }

    let WireLibraries { libraries } = parse(text)?;
    Ok(libraries.into_iter().map(|library| library.code).collect())
}

/// Returns the error that a response with this problem would have caused.
fn error_of(problem: Problem) -> ClientError {
    let problem = Box::new(problem);
    if problem.status >= 500 {
        ClientError::Failed { problem, outcome: WriteOutcome::NotApplied, retry_after: None }
    } else {
        ClientError::Refused { problem }
    }
}
