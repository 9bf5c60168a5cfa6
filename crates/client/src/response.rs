//! A response that has been read completely, with access to its headers and body.

use bytes::Bytes;
use kvstore_types::{Key, Revision};
use reqwest::header::HeaderMap;
use serde::de::DeserializeOwned;

use crate::{ClientError, Problem, address};

const PROBLEM_PREFIX: &str = "urn:kvstore:problem:";

/// The statuses that a call accepts as a valid result, in addition to 2xx.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AcceptedStatus {
    /// No additional status.
    Success,
    /// A 404 that reports a missing key. Any other 404 indicates a wrong path or a different
    /// server.
    KeyNotFound,
    /// A 503 with a health document.
    Unhealthy,
    /// A 503 with the plain-text state of a readiness probe.
    Unready,
}

/// A response whose body has been read completely.
#[derive(Debug)]
pub(crate) struct BufferedResponse {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl BufferedResponse {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns the revision from `KV-Revision`, which only a raw value has, or from the `ETag`.
    pub(crate) fn revision(&self) -> Option<Revision> {
        let tag = self.header("kv-revision").or_else(|| self.header("etag"))?.trim_matches('"');
        tag.strip_suffix("-raw").unwrap_or(tag).parse().ok().map(Revision)
    }

    pub(crate) fn replayed(&self) -> bool {
        self.header("idempotency-replayed") == Some("true")
    }

    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, ClientError> {
        serde_json::from_slice(&self.body)
            .map_err(|error| ClientError::BadAnswer(format!("the body cannot be parsed: {error}")))
    }

    /// Fails if the response is for a different key than the request, which means that a proxy
    /// rewrote the path.
    pub(crate) fn check_key(&self, key: &Key) -> Result<(), ClientError> {
        let returned_key = self.header("kv-key").and_then(address::decode_key);
        match returned_key {
            Some(returned_key) if returned_key == key.as_str() => Ok(()),
            Some(returned_key) => Err(ClientError::BadAnswer(format!(
                "the request was for {key:?}, but the response is for {returned_key:?}"
            ))),
            None => Err(ClientError::BadAnswer("the KV-Key header is missing".into())),
        }
    }

    /// Returns whether kvstore sent this response, as opposed to a proxy or another server.
    pub(crate) fn is_from_kvstore(&self) -> bool {
        if (200..300).contains(&self.status) {
            // The only HTML that the API returns is a stored value.
            !self.has_media_type("text/html") || self.headers.contains_key("kv-key")
        } else {
            self.problem().is_some_and(|problem| problem.kind.starts_with(PROBLEM_PREFIX))
        }
    }

    /// Returns the body as a problem document, if it is one and has the status of the response.
    pub(crate) fn problem(&self) -> Option<Problem> {
        let problem: Problem = serde_json::from_slice(&self.body).ok()?;
        (problem.status == self.status).then_some(problem)
    }

    pub(crate) fn has_media_type(&self, media_type: &str) -> bool {
        self.header("content-type").is_some_and(|kind| kind.starts_with(media_type))
    }
}
