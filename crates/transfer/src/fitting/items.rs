//! Sends the items of a batch or a restore. A single item that is too large as JSON is sent with
//! its value as an attachment. The caller must halve a request with several items.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use kvstore_client::{Client, ClientError, EncodedItems};
use kvstore_types::{IdempotencyKey, MediaType, Revision};

use super::fallback::send_either;
use crate::json::{self, RawFields};

/// The operation that stores items.
#[derive(Clone, Copy)]
pub enum ItemsRequest<'a> {
    Batch(&'a IdempotencyKey),
    /// A restore, with the revision that the store must have.
    Restore(Revision),
}

/// Stores items atomically. Returns the revision of a batch that has changed something, or the
/// store's revision after a restore.
///
/// # Errors
/// See [`ClientError`]. If [`crate::is_body_too_large`] holds for several items, send fewer at a
/// time.
pub async fn send_items(
    client: &Client,
    items: &EncodedItems,
    request: ItemsRequest<'_>,
) -> Result<Option<Revision>, ClientError> {
    if items.len() != 1 {
        return request.send(client, items).await;
    }

    // Neither future sends anything until it is awaited. `send_either` awaits the one that suits
    // the size, and the other one only if the server cannot accept that form.
    let as_json = request.send(client, items);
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
            Self::Batch(key) => Ok(client.batch_encoded(items, Some(key)).await?.revision),
            Self::Restore(expected) => {
                Ok(Some(client.restore(expected, items).await?.applied_revision))
            }
        }
    }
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
