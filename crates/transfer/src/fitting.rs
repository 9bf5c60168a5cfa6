//! Sends values and elements in requests that fit the limits under which a server accepted them.
//!
//! JSON can make binary data six times as large, and a server may have a small `max_body_bytes`. A
//! request that is too large is therefore halved, and a single value or element travels as an
//! *attachment* of raw bytes.
//!
//! The form of a request depends on its content and on `REQUEST_JSON_BYTES_MAX`:
//!
//! - A single value or element within that size is sent as JSON, and as an attachment if the server
//!   rejects the JSON as too large.
//! - A larger value or element is sent as an attachment, and as JSON if the server does not support
//!   attachments.
//! - An append of several elements is halved recursively if it exceeds that size or the server
//!   rejects it as too large. A request with several items is left to the caller to halve.

use std::sync::atomic::{AtomicBool, Ordering};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use kvstore_client::{AppendOptions, AppendResponse, Client, ClientError, EncodedItems};
use kvstore_types::{CollectionKind, IdempotencyKey, Key, MediaType, Revision, escape};
use serde_json::value::{RawValue, to_raw_value};

use crate::{
    json::{self, RawFields},
    limits::REQUEST_JSON_BYTES_MAX,
    small_hash,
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
    // A request can fit the body limit and still write more than one transaction may.
    let exceeds_transaction =
        problem.errors.iter().any(|error| error.detail.contains("(max_body_bytes)"));
    // A 413 with validation errors is about individual items, which halving would not fix.
    let is_rejected_whole = problem.status == 413 && problem.errors.is_empty();
    is_rejected_whole || exceeds_transaction
}

/// Returns whether a request must be sent in halves or as an attachment. An idempotency mismatch
/// means that an earlier attempt has already sent it in such a form.
fn needs_smaller_request(error: &ClientError) -> bool {
    is_body_too_large(error) || is_idempotency_mismatch(error)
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
    // These futures send nothing until they are awaited.
    let as_json = request.send(client, items);
    if items.len() != 1 {
        return as_json.await;
    }

    let attached = async {
        let with_attachment = attach_value(items);
        request.send(client, with_attachment.as_ref().unwrap_or(items)).await
    };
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
    /// The first half of a request inherits its idempotency key. If a retry sends the whole request
    /// again, the server finds that key with a different body and reports a mismatch. The retry
    /// then divides the request in the same way, even if the server's limits have been raised.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn append(
        &self,
        array: &RawValue,
        options: &AppendOptions,
    ) -> Result<AppendResponse, ClientError> {
        let elements: Vec<&RawValue> = serde_json::from_str(array.get()).map_err(invalid)?;
        // These futures send nothing until they are awaited.
        let as_json = self.send(array, options);
        let is_divisible = elements.len() + options.groups.len() > 1;
        if !is_divisible {
            let attached = self.send_attached(array, elements.first().copied(), options);
            return send_either(array.get().len(), as_json, attached).await;
        }

        if array.get().len() <= REQUEST_JSON_BYTES_MAX {
            let result = as_json.await;
            if !result.as_ref().is_err_and(needs_smaller_request) {
                return result;
            }
        }

        let (first, second) = split_request(&elements, options)?;
        Box::pin(self.append(&first.array, &first.options)).await?;
        Box::pin(self.append(&second.array, &second.options)).await
    }

    /// Sends `element`, the only one in `array`, as an attachment. An element that does not consist
    /// of strings is sent as JSON.
    async fn send_attached(
        &self,
        array: &RawValue,
        element: Option<&RawValue>,
        options: &AppendOptions,
    ) -> Result<AppendResponse, ClientError> {
        let mut options = options.clone();
        options.attached = match element {
            Some(element) => unescaped_strings(element),
            // The request has no element, but its Redis name (the original of a shortened key) may
            // be long. The server allows extra JSON bytes beside any attachment, even an empty one.
            None => Some(Vec::new()),
        };

        let json_elements = if options.attached.is_some() {
            serde_json::from_str("[]").map_err(invalid)?
        } else {
            array
        };
        self.send(json_elements, &options).await
    }

    async fn send(
        &self,
        array: &RawValue,
        options: &AppendOptions,
    ) -> Result<AppendResponse, ClientError> {
        let mut result = self.client.append_elements(self.key, self.kind, array, options).await;

        // A small hash turns into a JSON object when its last field TTL expires, and the server
        // then rejects appends with 409. Convert the object back to a hash and try once more. An
        // append with a `stage` goes to a hidden copy instead of the key, so it is not retried.
        let may_be_object = self.kind == CollectionKind::Hash
            && options.stage.is_none()
            && result.as_ref().is_err_and(|error| error.status() == Some(409));
        if may_be_object {
            let is_converted = small_hash::make_paged(self.client, self.key, options).await?;
            if is_converted {
                result = self.client.append_elements(self.key, self.kind, array, options).await;
            }
        }

        let response = result?;
        self.has_written.store(true, Ordering::Relaxed);
        Ok(response)
    }
}

/// One half of an append request.
struct HalfRequest {
    array: Box<RawValue>,
    options: AppendOptions,
}

/// Divides the elements, followed by the consumer groups, evenly between two requests.
fn split_request(
    elements: &[&RawValue],
    options: &AppendOptions,
) -> Result<(HalfRequest, HalfRequest), ClientError> {
    let count = elements.len() + options.groups.len();
    let first_count = count / 2;
    let (first_elements, second_elements) = elements.split_at(elements.len().min(first_count));
    let first_group_count = first_count - first_elements.len();

    let mut first = options.clone();
    let second_groups = first.groups.split_off(first_group_count);
    // Before the last entry, `last_id` would make the server reject the IDs that follow.
    if !second_elements.is_empty() {
        first.last_id = None;
    }

    // The first half has already replaced the old value and stored the Redis name.
    let mut second = options.clone();
    second.groups = second_groups;
    second.replace = false;
    second.redis_name = None;
    if let Some(key) = &options.idempotency {
        // The first half keeps the key and may be halved again. The count makes the derived key
        // different at each level.
        let derived_key = format!("{}+{count}", key.as_str());
        second.idempotency = Some(IdempotencyKey::new(&derived_key).map_err(invalid)?);
    }

    Ok((
        HalfRequest { array: to_raw_value(first_elements).map_err(invalid)?, options: first },
        HalfRequest { array: to_raw_value(second_elements).map_err(invalid)?, options: second },
    ))
}

/// Sends one value or element in the form that suits its size, or else in the other form.
async fn send_either<T>(
    json_bytes: usize,
    as_json: impl Future<Output = Result<T, ClientError>>,
    attached: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    if json_bytes > REQUEST_JSON_BYTES_MAX {
        return match attached.await {
            Err(error) if is_unsupported(&error) => as_json.await,
            result => result,
        };
    }

    let json_error = match as_json.await {
        Err(error) if needs_smaller_request(&error) => error,
        result => return result,
    };

    // If the server does not support attachments, the first error is the useful one.
    attached.await.map_err(|error| if is_unsupported(&error) { json_error } else { error })
}

/// Returns whether the server rejected an attachment because it predates attachments.
fn is_unsupported(error: &ClientError) -> bool {
    error.status() == Some(415)
}

/// Moves the value of the only item to an attachment. Returns `None` if the item is invalid.
fn attach_value(items: &EncodedItems) -> Option<EncodedItems> {
    let fields = RawFields::parse(str::from_utf8(items.get(0)?).ok()?)?;
    let literal = fields.get("value")?;
    let mut content_type = string_field(&fields, "content_type");
    // A value that is not a string is implicitly JSON. Raw bytes do not show that, so the item must
    // state the type.
    if content_type.is_none() && !literal.starts_with('"') {
        content_type = Some(MediaType::JSON.into());
    }

    let media_type = content_type.as_deref().map(MediaType::new).transpose().ok()?;
    let is_base64 = string_field(&fields, "encoding").is_some();
    let value = if is_base64 {
        STANDARD.decode(string_field(&fields, "value")?).ok()?
    } else if media_type.as_ref().is_some_and(MediaType::is_json) {
        literal.into()
    } else {
        string_field(&fields, "value")?.into()
    };

    // Removing all items keeps the other properties of the batch, such as being an undo.
    let mut attached = items.filter(|_| false);
    attached.push(item_without_value(&fields, content_type.as_deref()).as_bytes());
    attached.attach(value);
    Some(attached)
}

/// Rebuilds an item with an empty value, as an attachment requires.
fn item_without_value(fields: &RawFields<'_>, content_type: Option<&str>) -> String {
    let content_type = content_type.map(json::string);
    let kept = fields
        .0
        .iter()
        .map(|(name, json)| (name.as_str(), json.get()))
        .filter(|(name, _)| !matches!(*name, "value" | "encoding" | "content_type"));
    let content_type_field = content_type.as_deref().map(|json| ("content_type", json));
    json::object(kept.chain(content_type_field).chain([("value", "\"\"")]))
}

fn string_field(fields: &RawFields<'_>, name: &str) -> Option<String> {
    serde_json::from_str(fields.get(name)?).ok()
}

/// Returns the bytes of an element that is a string or an array of strings, and otherwise `None`.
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
