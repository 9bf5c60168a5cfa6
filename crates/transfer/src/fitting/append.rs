//! Appends elements to a collection. A request that is too large is halved recursively, and a
//! single element that is too large as JSON is sent as an attachment of raw bytes.

use std::sync::atomic::{AtomicBool, Ordering};

use kvstore_client::{AppendOptions, AppendResponse, Client, ClientError};
use kvstore_types::{CollectionKind, Condition, IdempotencyKey, Key, escape};
use serde_json::value::{RawValue, to_raw_value};

use super::fallback::{needs_smaller_request, send_either};
use crate::{limits::REQUEST_JSON_BYTES_MAX, small_hash};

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
    /// If the request has a condition, each later part requires the revision of the part before it.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn append(
        &self,
        array: &RawValue,
        options: &AppendOptions,
    ) -> Result<AppendResponse, ClientError> {
        let elements: Vec<&RawValue> = serde_json::from_str(array.get()).map_err(invalid)?;
        let is_divisible = elements.len() + options.groups.len() > 1;
        if !is_divisible {
            // Neither future sends anything until `send_either` awaits it. That function chooses
            // a form by size, and falls back to the other form if the server rejects the first.
            let as_json = self.send(array, options);
            let attached = self.send_attached(array, elements.first().copied(), options);
            return send_either(array.get().len(), as_json, attached).await;
        }

        if array.get().len() <= REQUEST_JSON_BYTES_MAX {
            match self.send(array, options).await {
                Err(error) if needs_smaller_request(&error) => {}
                result => return result,
            }
        }

        let (first, mut second) = split_request(&elements, options)?;
        let response = Box::pin(self.append(&first.array, &first.options)).await?;
        if matches!(options.condition, Some(Condition::Revision(_) | Condition::Absent)) {
            second.options.condition =
                Some(response.revision.map_or(Condition::Absent, Condition::Revision));
        }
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
