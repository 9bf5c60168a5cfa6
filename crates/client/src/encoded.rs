//! Batch items that are already encoded as JSON, which avoids re-encoding during bulk transfers.

use bytes::Bytes;
use reqwest::RequestBuilder;

/// A sequence of JSON-encoded items. The caller is responsible for their validity.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EncodedItems {
    json: Vec<u8>,
    /// The end offset of each item in `json`, excluding the separating comma.
    ends: Vec<usize>,
    /// The value of the only item, if it is sent as raw bytes.
    attachment: Option<Vec<u8>>,
    pub(crate) is_undo: bool,
}

impl EncodedItems {
    /// Adds an item, which must be a JSON object, such as the output of
    /// [`ImportLine::write_to`](crate::ImportLine::write_to).
    pub fn push(&mut self, item: &[u8]) {
        if !self.json.is_empty() {
            self.json.push(b',');
        }
        self.json.extend_from_slice(item);
        self.ends.push(self.json.len());
    }

    /// Sends the value of the only item as raw bytes, which are never larger than the value. The
    /// item's own `value` must be an empty string.
    pub fn attach(&mut self, value: Vec<u8>) {
        self.attachment = Some(value);
    }

    /// Returns an empty batch that reverses a deletion. Such a batch publishes no messages, and the
    /// server logs the keys that it replaces.
    #[must_use]
    pub fn for_undo() -> Self {
        Self { is_undo: true, ..Self::default() }
    }

    /// Returns the number of items.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns whether there are no items.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Returns the size of the encoded items in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.json.len()
    }

    /// Returns the JSON of the item with this index.
    #[must_use]
    pub fn get(&self, index: usize) -> Option<&[u8]> {
        let end = *self.ends.get(index)?;
        // Every item except the first starts after a comma.
        let start = match index.checked_sub(1) {
            Some(previous) => self.ends.get(previous)? + 1,
            None => 0,
        };
        self.json.get(start..end)
    }

    /// Returns the items for whose index `keep` returns `true`.
    #[must_use]
    pub fn filter(&self, mut keep: impl FnMut(usize) -> bool) -> Self {
        let mut kept = Self {
            json: Vec::with_capacity(self.json.len()),
            ends: Vec::with_capacity(self.ends.len()),
            attachment: self.attachment.clone(),
            is_undo: self.is_undo,
        };

        let mut start = 0;
        for (index, end) in self.ends.iter().enumerate() {
            if keep(index) {
                // The range can be invalid only if the caller pushed an empty item.
                kept.push(self.json.get(start..*end).unwrap_or_default());
            }
            start = end + ",".len();
        }
        kept
    }

    /// Builds a request body with these items. `prefix` is the start of the JSON object, up to the
    /// `items` field.
    pub(crate) fn body(&self, prefix: &str) -> RequestBody {
        const ITEMS_START: &[u8] = b"\"items\":[";
        const ITEMS_END: &[u8] = b"]}";

        let body = [prefix.as_bytes(), ITEMS_START, &self.json, ITEMS_END].concat();
        RequestBody::new(body, self.attachment.as_deref())
    }
}

/// A JSON document, which may be followed by raw bytes.
pub(crate) struct RequestBody {
    bytes: Bytes,
    media_type: &'static str,
}

impl RequestBody {
    pub(crate) fn new(mut json: Vec<u8>, attachment: Option<&[u8]>) -> Self {
        let Some(attachment) = attachment else {
            return Self { bytes: json.into(), media_type: "application/json" };
        };

        // A line feed separates the JSON from the attachment, so the JSON must not contain any.
        // Removing them is safe, because JSON has line feeds only between its tokens.
        json.retain(|byte| *byte != b'\n');
        Self {
            bytes: [&json[..], b"\n", attachment].concat().into(),
            media_type: "application/vnd.kvstore.attachment",
        }
    }

    pub(crate) fn add_to(&self, request: RequestBuilder) -> RequestBuilder {
        request.header("content-type", self.media_type).body(self.bytes.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_are_joined_and_can_be_filtered() {
        let mut items = EncodedItems::default();
        for item in ["{\"key\":\"a\"}", "{\"key\":\"b\"}", "{\"key\":\"c\"}"] {
            items.push(item.as_bytes());
        }
        assert_eq!((items.len(), items.is_empty()), (3, false));
        assert_eq!(&*items.body("{").bytes, br#"{"items":[{"key":"a"},{"key":"b"},{"key":"c"}]}"#);
        let kept = items.filter(|at| at != 1);
        assert_eq!(&*kept.body("{\"n\":1,").bytes, br#"{"n":1,"items":[{"key":"a"},{"key":"c"}]}"#);
        assert_eq!(kept.len(), 2);
    }
}
