//! Writes a single value.

use bytes::Bytes;
use kvstore_types::{Condition, IdempotencyKey, Key, MediaType, Timestamp, Ttl};
use reqwest::RequestBuilder;

use crate::{
    Client, ClientError, Entry, entry::ResponseEntry, response::AcceptedStatus, send::RetrySafety,
};

/// Options for [`Client::put`].
#[derive(Debug, Clone, Default)]
pub struct PutOptions {
    /// The TTL of the entry. If this is `None`, any existing expiry is cleared.
    pub ttl: Option<Ttl>,
    /// Keeps the existing expiry. If this is set, `ttl` is ignored.
    pub keeps_expiry: bool,
    /// The media type of the value. With `application/json`, the value must be valid JSON.
    pub media_type: Option<MediaType>,
    /// The precondition that the key must satisfy.
    pub condition: Option<Condition>,
    /// An idempotency key, which makes retries safe. The client then retries automatically.
    pub idempotency: Option<IdempotencyKey>,
}

/// The result of a successful put.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutResponse {
    /// The entry after the write.
    pub entry: Entry,
    /// Whether the put created the key.
    pub created: bool,
    /// Whether this is the replayed response to an earlier request with the same idempotency key.
    pub replayed: bool,
}

impl Client {
    /// Stores a value under a key.
    ///
    /// # Errors
    /// See [`ClientError`]. [`ClientError::outcome`] reports whether the write may have been
    /// applied.
    pub async fn put(
        &self,
        key: &Key,
        value: Bytes,
        options: &PutOptions,
    ) -> Result<PutResponse, ClientError> {
        let url = self.address.key(key, &put_query(options));
        let media_type =
            options.media_type.as_ref().map_or("application/octet-stream", MediaType::as_str);

        let idempotency = options.idempotency.as_ref();
        let response = self
            .send(RetrySafety::of(idempotency), AcceptedStatus::Success, || {
                let request =
                    self.http.put(&url).header("content-type", media_type).body(value.clone());
                with_conditions(request, options.condition, idempotency)
            })
            .await?;

        response.check_key(key)?;
        let ResponseEntry(entry) = response.json()?;
        Ok(PutResponse { entry, created: response.status == 201, replayed: response.replayed() })
    }
}

fn put_query(options: &PutOptions) -> Vec<(&'static str, String)> {
    let mut query = Vec::new();
    if options.keeps_expiry {
        query.push(("ttl", "keep".to_owned()));
    } else if let Some(ttl) = options.ttl {
        query.push(("ttl", ttl.as_seconds().to_string()));
    }

    // Without `raw=true`, the server would parse a JSON body as an envelope around the value.
    query.push(("raw", "true".to_owned()));
    query
}

/// Formats a time as an HTTP date (RFC 9110, 5.6.7), which has a resolution of one second. A time
/// that `jiff` cannot represent is formatted as the Unix epoch.
pub(crate) fn http_date(time: Timestamp) -> String {
    let instant = jiff::Timestamp::from_microsecond(time.as_micros()).unwrap_or_default();
    jiff::fmt::rfc2822::DateTimePrinter::new()
        .timestamp_to_rfc9110_string(&instant)
        .unwrap_or_default()
}

/// Adds the headers for a precondition and an idempotency key.
pub(crate) fn with_conditions(
    mut request: RequestBuilder,
    condition: Option<Condition>,
    idempotency: Option<&IdempotencyKey>,
) -> RequestBuilder {
    request = match condition {
        Some(Condition::Revision(revision)) => {
            request.header("if-match", format!("\"{revision}\""))
        }
        Some(Condition::Present) => request.header("if-match", "*"),
        Some(Condition::Absent) => request.header("if-none-match", "*"),
        Some(Condition::UnmodifiedSince(time)) => {
            request.header("if-unmodified-since", http_date(time))
        }
        None => request,
    };

    match idempotency {
        Some(key) => request.header("idempotency-key", key.as_str()),
        None => request,
    }
}
