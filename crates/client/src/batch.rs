//! Writes multiple values atomically.

use std::borrow::Cow;

use bytes::Bytes;
use kvstore_types::{Condition, IdempotencyKey, Key, Revision, Ttl};
use serde::{Deserialize, Serialize};

use crate::{
    Client, ClientError, EncodedItems,
    encoded::RequestBody,
    entry::wire_value,
    put::{http_date, with_conditions},
    response::AcceptedStatus,
    send::RetrySafety,
};

/// One item of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchItem {
    /// The key, which must be unique within the batch.
    pub key: Key,
    /// The value.
    pub value: Bytes,
    /// The TTL, if the entry should expire.
    pub ttl: Option<Ttl>,
    /// The precondition that the key must satisfy.
    pub condition: Option<Condition>,
}

/// The result of a successful batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchResponse {
    /// The number of items in the batch.
    pub count: usize,
    /// The revision that all items share, or `None` if nothing changed.
    pub revision: Option<Revision>,
    /// Whether this is the replayed response to an earlier request with the same idempotency key.
    pub replayed: bool,
}

struct BatchRequest {
    body: RequestBody,
    /// The number of items in `body`.
    count: usize,
    /// See [`EncodedItems::for_undo`].
    is_undo: bool,
}

#[derive(Serialize)]
struct WireBatch<'a> {
    items: Vec<WireItem<'a>>,
}

#[derive(Serialize)]
struct WireItem<'a> {
    key: &'a str,
    value: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    encoding: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    if_match: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    if_none_match: Option<&'static str>,
    /// The server rejects this condition in a batch. Sending it anyway is safer than silently
    /// dropping it.
    #[serde(skip_serializing_if = "Option::is_none")]
    if_unmodified_since: Option<String>,
}

#[derive(Deserialize)]
struct WireBatchResponse {
    count: usize,
    revision: Option<u64>,
}

impl<'a> From<&'a BatchItem> for WireItem<'a> {
    fn from(item: &'a BatchItem) -> Self {
        let (value, encoding) = wire_value(&item.value);
        let mut wire = Self {
            key: item.key.as_str(),
            value,
            encoding,
            ttl: item.ttl.map(Ttl::as_seconds),
            if_match: None,
            if_none_match: None,
            if_unmodified_since: None,
        };

        match item.condition {
            Some(Condition::Revision(revision)) => wire.if_match = Some(format!("\"{revision}\"")),
            Some(Condition::Present) => wire.if_match = Some("*".into()),
            Some(Condition::Absent) => wire.if_none_match = Some("*"),
            Some(Condition::UnmodifiedSince(time)) => {
                wire.if_unmodified_since = Some(http_date(time))
            }
            None => {}
        }
        wire
    }
}

impl BatchItem {
    /// Appends the item as JSON. See [`EncodedItems`].
    pub fn write_to(&self, out: &mut Vec<u8>) {
        // Serializing strings and numbers to a `Vec` cannot fail.
        let _ = serde_json::to_writer(out, &WireItem::from(self));
    }
}

impl Client {
    /// Writes multiple values atomically.
    ///
    /// # Errors
    /// See [`ClientError`]. [`ClientError::outcome`] reports whether the batch may have been
    /// applied.
    pub async fn batch(
        &self,
        items: &[BatchItem],
        idempotency: Option<&IdempotencyKey>,
    ) -> Result<BatchResponse, ClientError> {
        let batch = BatchRequest { body: encode(items)?, count: items.len(), is_undo: false };
        self.send_batch(batch, idempotency).await
    }

    /// Like [`Client::batch`], but for items that are already encoded as JSON.
    ///
    /// # Errors
    /// Fails like [`Client::batch`].
    pub async fn batch_encoded(
        &self,
        items: &EncodedItems,
        idempotency: Option<&IdempotencyKey>,
    ) -> Result<BatchResponse, ClientError> {
        let body_start = "{";
        let batch = BatchRequest {
            body: items.body(body_start),
            count: items.len(),
            is_undo: items.is_undo,
        };
        self.send_batch(batch, idempotency).await
    }

    async fn send_batch(
        &self,
        BatchRequest { body, count, is_undo }: BatchRequest,
        idempotency: Option<&IdempotencyKey>,
    ) -> Result<BatchResponse, ClientError> {
        let url = self.address.batch();
        let response = self
            .send(RetrySafety::of(idempotency), AcceptedStatus::Success, || {
                let mut request = self.post_values(&url).header("prefer", "return=minimal");
                if is_undo {
                    request = request.header("kv-undo", "true");
                }
                with_conditions(body.add_to(request), None, idempotency)
            })
            .await?;

        let wire: WireBatchResponse = response.json()?;
        if wire.count != count {
            return Err(ClientError::BadAnswer(format!(
                "{count} items were sent, but the response reports {}",
                wire.count
            )));
        }

        Ok(BatchResponse {
            count: wire.count,
            revision: wire.revision.map(Revision),
            replayed: response.replayed(),
        })
    }
}

fn encode(items: &[BatchItem]) -> Result<RequestBody, ClientError> {
    let batch = WireBatch { items: items.iter().map(WireItem::from).collect() };
    // Serializing strings and numbers should never fail. If it does, nothing has been sent.
    serde_json::to_vec(&batch)
        .map(|json| RequestBody::new(json, None))
        .map_err(|error| ClientError::BadAnswer(error.to_string()))
}
