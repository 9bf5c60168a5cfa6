//! Storing one value.

use bytes::Bytes;
use kvstore_types::{Condition, IdempotencyKey, Key, MediaType, Timestamp, Ttl};
use reqwest::RequestBuilder;

use crate::{
    Client, ClientError, Entry,
    entry::ResponseEntry,
    send::{AcceptedStatus, RetrySafety},
};

/// What goes with a put.
#[derive(Debug, Clone, Default)]
pub struct PutOptions {
    /// When the entry expires; without it an earlier expiry is cleared.
    pub ttl: Option<Ttl>,
    /// Leaves an earlier expiry as it is. It takes no `ttl` beside it.
    pub keeps_expiry: bool,
    /// What the value is. One that is `application/json` must be that.
    pub media_type: Option<MediaType>,
    /// What must hold of the key.
    pub condition: Option<Condition>,
    /// Makes repeating safe; the client then repeats by itself, a few times.
    pub idempotency: Option<IdempotencyKey>,
}

/// A value was stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutAnswer {
    /// The entry after the write.
    pub entry: Entry,
    /// Whether the key was absent before.
    pub created: bool,
    /// Whether this is the answer to an earlier request under the same idempotency key.
    pub replayed: bool,
}

impl Client {
    /// Stores a value under a key.
    ///
    /// # Errors
    /// See [`ClientError`]; [`ClientError::outcome`] tells whether the write may have taken effect.
    pub async fn put(
        &self,
        key: &Key,
        value: Bytes,
        options: &PutOptions,
    ) -> Result<PutAnswer, ClientError> {
        let ttl = if options.keeps_expiry {
            Some("keep".to_owned())
        } else {
            options.ttl.map(|ttl| ttl.as_seconds().to_string())
        };
        let media_type =
            options.media_type.as_ref().map_or("application/octet-stream", MediaType::as_str);
        // Without this a JSON body is an envelope.
        let query: Vec<_> =
            ttl.into_iter().map(|ttl| ("ttl", ttl)).chain([("raw", "true".to_owned())]).collect();
        let url = self.address.key(key, &query);
        let build = || {
            let request =
                self.http.put(&url).header("content-type", media_type).body(value.clone());
            with_conditions(request, options.condition, options.idempotency.as_ref())
        };
        let response = self
            .send(RetrySafety::of(options.idempotency.as_ref()), AcceptedStatus::Success, build)
            .await?;
        response.check_key(key)?;
        let ResponseEntry(entry) = response.json()?;
        Ok(PutAnswer { entry, created: response.status == 201, replayed: response.replayed() })
    }
}

/// A time as headers have it (RFC 9110, 5.6.7), to the second.
pub(crate) fn http_date(time: Timestamp) -> String {
    let instant = jiff::Timestamp::from_microsecond(time.as_micros()).unwrap_or_default();
    jiff::fmt::rfc2822::DateTimePrinter::new()
        .timestamp_to_rfc9110_string(&instant)
        .unwrap_or_default()
}

/// Adds the headers of a condition and of an idempotency key.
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
