//! Converts a raw key and value from another store to a batch item.

use bytes::Bytes;
use kvstore_client::BatchItem;
use kvstore_types::{Key, Ttl};

use crate::import::record::{ParsedLine, display::display_key};

/// Validates the key and writes the JSON of the batch item to `json`.
pub(super) fn encode_item<'a>(
    key: &[u8],
    value: &[u8],
    ttl: Option<Ttl>,
    json: &'a mut Vec<u8>,
) -> ParsedLine<'a> {
    match Key::from_bytes(key) {
        Ok(key) => {
            json.clear();
            let item =
                BatchItem { key, value: Bytes::copy_from_slice(value), ttl, condition: None };
            item.write_to(json);
            ParsedLine::item(item.key, json)
        }
        Err(error) => ParsedLine::Invalid(format!("invalid key {}: {error}", display_key(key))),
    }
}
