//! Translates a string that the redis-dump tool has written.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::Deserialize;
use serde_json::{json, value::RawValue};

use super::translated::{TranslateError, TranslatedItem, invalid_value};

/// The TTL that redis-dump writes for a key that has expired.
const REDIS_EXPIRED_TTL: i64 = -2;
/// The expiry time that such a key gets.
const PAST_TIME: &str = "2000-01-01T00:00:00Z";

/// A line in the format of the redis-dump tool, in an input that starts with other items. A file
/// that begins with such a line is read by `redis/json_dumps` instead.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RedisDumpItem<'a> {
    db: u64,
    key: String,
    /// The TTL in seconds. It is -1 if the key does not expire, and -2 if it has expired.
    ttl: i64,
    r#type: String,
    #[serde(borrow)]
    value: &'a RawValue,
    size: Option<u64>,
}

impl RedisDumpItem<'_> {
    pub(super) fn translate(self) -> Result<TranslatedItem, TranslateError> {
        let Self { db, key, ttl, r#type, value, size } = self;
        if db != 0 || r#type != "string" {
            return Err(TranslateError::Unsupported(format!(
                "the key {key:?} is not a string in database 0; import the Redis dump from a \
                 file that contains nothing else"
            )));
        }

        let text: String = serde_json::from_str(value.get()).map_err(invalid_value)?;
        let (text, encoding) = match decode_dumped_base64(&text, size) {
            Some(bytes) => (STANDARD.encode(bytes), Some("base64")),
            None => (text, None),
        };

        let item = if ttl == REDIS_EXPIRED_TTL {
            json!({ "key": key, "value": text, "expires_at": PAST_TIME })
        } else {
            // A negative TTL means no expiry, and 0 means that less than a second is left.
            let seconds = (ttl >= 0).then_some(ttl.max(1));
            json!({ "key": key, "value": text, "encoding": encoding, "ttl": seconds })
        };
        Ok(TranslatedItem { item: item.to_string(), losses: Vec::new() })
    }
}

/// Decodes a string from `redis-dump --base64`, and returns `None` for any other string. The only
/// sign of that option is `size`, which counts the characters before they were encoded.
pub(crate) fn decode_dumped_base64(text: &str, size: Option<u64>) -> Option<Vec<u8>> {
    let size = size?;
    if !text.ends_with('\n') || size >= text.len() as u64 {
        return None;
    }

    let bytes = STANDARD.decode(text.replace('\n', "")).ok()?;
    (size <= bytes.len() as u64).then_some(bytes)
}
