//! Sends values and elements in requests that fit the limits under which a server accepted them.
//!
//! JSON can make binary data six times as large, and a server may have a small `max_body_bytes`. A
//! request that is too large is therefore halved, and a single value or element travels as an
//! *attachment* of raw bytes.

use std::sync::atomic::{AtomicBool, Ordering};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use kvstore_client::{AppendOptions, AppendResponse, Client, ClientError, EncodedItems};
use kvstore_types::{CollectionKind, IdempotencyKey, Key, MediaType, Revision, escape};
use serde_json::value::RawValue;

use crate::{
    json::{self, RawFields},
    limits::REQUEST_JSON_BYTES_MAX,
};

/// The operation that stores items.
#[derive(Clone, Copy)]
pub enum ItemsRequest<'a> {
    Batch(&'a IdempotencyKey),
    /// A restore, with the revision that the store must have.
    Restore(Revision),
}

/// Returns whether a request was too large as a whole, so that its halves may succeed.
#[must_use]
pub fn is_body_too_large(error: &ClientError) -> bool {
    let ClientError::Refused { problem } = error else { return false };
    let exceeds_transaction =
        problem.errors.iter().any(|error| error.detail.contains("(max_body_bytes)"));
    problem.status == 413 && problem.errors.is_empty() || exceeds_transaction
}

/// Returns whether another request has already used the idempotency key.
pub(crate) fn is_idempotency_mismatch(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { problem } if problem.kind.ends_with("idempotency-mismatch"))
}

/// Stores items atomically. After a restore, returns the store's revision.
///
/// # Errors
/// See [`ClientError`]. If [`is_body_too_large`] holds for several items, send fewer at a time.
pub async fn send_items(
    client: &Client,
    items: &EncodedItems,
    request: ItemsRequest<'_>,
) -> Result<Option<Revision>, ClientError> {
    let as_json = request.send(client, items);
    if items.len() != 1 {
        return as_json.await;
    }
    let attached =
        async { request.send(client, attach_value(items).as_ref().unwrap_or(items)).await };
    send_either(items.bytes(), as_json, attached).await
}

impl ItemsRequest<'_> {
    async fn send(
        self,
        client: &Client,
        items: &EncodedItems,
    ) -> Result<Option<Revision>, ClientError> {
        match self {
            Self::Batch(key) => client.batch_encoded(items, Some(key)).await.map(|_| None),
            Self::Restore(expected) => {
                Ok(Some(client.restore(expected, items).await?.applied_revision))
            }
        }
    }
}

/// The collection that elements are appended to.
pub struct AppendTarget<'a> {
    pub client: &'a Client,
    pub key: &'a Key,
    pub kind: CollectionKind,
    /// Set once a request has succeeded, because an append can fail halfway.
    pub has_written: &'a AtomicBool,
}

impl AppendTarget<'_> {
    /// Appends a JSON array of elements, with as many requests as that takes.
    ///
    /// The first half of a request inherits its idempotency key. A retry therefore learns from a
    /// mismatch that the request has been divided, even if the server's limits have been raised.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn append(
        &self,
        array: &RawValue,
        options: &AppendOptions,
    ) -> Result<AppendResponse, ClientError> {
        let elements: Vec<&RawValue> = serde_json::from_str(array.get()).map_err(invalid)?;
        let as_json = self.send(array, options);
        let count = elements.len() + options.groups.len();
        if count <= 1 {
            let attached = async {
                let mut options = options.clone();
                // Even an empty attachment raises the size limit for a long name.
                options.attached =
                    elements.first().copied().map_or(Some(Vec::new()), unescaped_strings);
                let rest = if options.attached.is_some() {
                    serde_json::from_str("[]").map_err(invalid)?
                } else {
                    array
                };
                self.send(rest, &options).await
            };
            return send_either(array.get().len(), as_json, attached).await;
        }

        if array.get().len() <= REQUEST_JSON_BYTES_MAX {
            match as_json.await {
                Err(error) if is_body_too_large(&error) || is_idempotency_mismatch(&error) => {}
                result => return result,
            }
        }
        let (start, end) = elements.split_at(elements.len().min(count / 2));
        let mut first = options.clone();
        let mut second = options.clone();
        second.groups = first.groups.split_off(count / 2 - start.len());
        second.replace = false;
        second.redis_name = None;
        let second_key =
            |key: &IdempotencyKey| IdempotencyKey::new(&format!("{}+{count}", key.as_str()));
        second.idempotency =
            options.idempotency.as_ref().map(second_key).transpose().map_err(invalid)?;
        // Before the last entry, `last_id` would make the server reject the IDs that follow.
        first.last_id.take_if(|_| !end.is_empty());
        let [start, end] = [start, end].map(serde_json::value::to_raw_value);
        Box::pin(self.append(&start.map_err(invalid)?, &first)).await?;
        Box::pin(self.append(&end.map_err(invalid)?, &second)).await
    }

    async fn send(
        &self,
        array: &RawValue,
        options: &AppendOptions,
    ) -> Result<AppendResponse, ClientError> {
        let response = self.client.append_elements(self.key, self.kind, array, options).await?;
        self.has_written.store(true, Ordering::Relaxed);
        Ok(response)
    }
}

/// Sends one value or element in the form that suits its size, or else in the other form.
async fn send_either<T>(
    json_bytes: usize,
    as_json: impl Future<Output = Result<T, ClientError>>,
    attached: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    // An earlier server does not know attachments.
    let is_unsupported = |error: &ClientError| error.status() == Some(415);
    if json_bytes > REQUEST_JSON_BYTES_MAX {
        return match attached.await {
            Err(error) if is_unsupported(&error) => as_json.await,
            result => result,
        };
    }

    match as_json.await {
        Err(first) if is_body_too_large(&first) || is_idempotency_mismatch(&first) => {
            attached.await.map_err(|second| if is_unsupported(&second) { first } else { second })
        }
        result => result,
    }
}

/// Moves the value of the only item to an attachment. Returns `None` if the item is invalid.
fn attach_value(items: &EncodedItems) -> Option<EncodedItems> {
    let fields = RawFields::parse(str::from_utf8(items.get(0)?).ok()?)?;
    let text_of = |name| serde_json::from_str::<String>(fields.get(name)?).ok();
    let literal = fields.get("value")?;
    let content_type = text_of("content_type")
        .or_else(|| (!literal.starts_with('"')).then(|| MediaType::JSON.into()));
    let media_type = content_type.as_deref().map(MediaType::new).transpose().ok()?;
    let value = match text_of("encoding") {
        Some(_) => STANDARD.decode(text_of("value")?).ok()?,
        None if media_type.as_ref().is_some_and(MediaType::is_json) => literal.into(),
        None => text_of("value")?.into(),
    };
    let content_type = content_type.as_deref().map(json::string);
    let others = (fields.0.iter().map(|(name, json)| (&**name, json.get())))
        .filter(|(name, _)| !["value", "encoding", "content_type"].contains(name))
        .chain(content_type.as_deref().map(|json| ("content_type", json)));
    let mut attached = items.filter(|_| false);
    attached.push(json::object(others.chain([("value", "\"\"")])).as_bytes());
    attached.attach(value);
    Some(attached)
}

fn unescaped_strings(element: &RawValue) -> Option<Vec<Vec<u8>>> {
    let strings: Vec<String> = match serde_json::from_str(element.get()) {
        Ok(string) => vec![string],
        Err(_) => serde_json::from_str(element.get()).ok()?,
    };
    Some(strings.iter().map(|text| escape::to_bytes(text)).collect())
}

fn invalid(error: impl std::fmt::Display) -> ClientError {
    ClientError::BadAnswer(error.to_string())
}
