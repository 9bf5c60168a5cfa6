//! The NDJSON line of a paged hash, which is a hash whose fields the server stores outside its
//! entry. It is an ordinary line with a JSON object, so that scripts can read it, and it has
//! `"paged":true`, so that an import stores it in pages again.

use indexmap::IndexMap;
use kvstore_types::{escape, limits::HASH_DOCUMENT_KB_MAX_DEFAULT};
use serde::Deserialize;

const VALUE_FIELD: &[u8] = b"\"value\":";
/// A hash becomes paged when it exceeds this size, unless the server is configured otherwise.
const UNPAGED_BYTES_MAX: usize = HASH_DOCUMENT_KB_MAX_DEFAULT << 10;

#[derive(Deserialize)]
pub(crate) struct HashLine {
    pub(crate) key: String,
    pub(crate) redis_name: Option<String>,
    pub(crate) value: IndexMap<String, String>,
    pub(crate) expires_at: Option<String>,
    pub(crate) ttl: Option<u64>,
    #[serde(default)]
    pub(crate) paged: bool,
}

impl HashLine {
    /// Returns `None` unless the line is large and a paged hash could hold its value exactly.
    pub(crate) fn parse(line: &[u8]) -> Option<Self> {
        if line.len() <= UNPAGED_BYTES_MAX {
            return None;
        }
        // Parsing would also reject a string value, but its error would be slow to build, because
        // it quotes the whole string.
        if has_string_value(line) {
            return None;
        }

        let hash: Self = serde_json::from_slice(line).ok()?;
        let is_exact =
            hash.value.keys().chain(hash.value.values()).all(|text| survives_unescaping(text));
        (is_exact && !hash.value.is_empty()).then_some(hash)
    }
}

/// Adds the field `paged` to the last line, which must not have its line break yet.
pub(crate) fn mark_as_paged(lines: &mut Vec<u8>) {
    // Remove the closing brace, which is written again after the new field.
    lines.pop();
    lines.extend_from_slice(b",\"paged\":true}");
}

fn has_string_value(line: &[u8]) -> bool {
    memchr::memmem::find(line, VALUE_FIELD)
        .is_some_and(|at| line.get(at + VALUE_FIELD.len()) == Some(&b'"'))
}

/// Returns whether text is unchanged after it is converted to bytes and escaped again.
pub(crate) fn survives_unescaping(text: &str) -> bool {
    escape::to_text(&escape::to_bytes(text)) == text
}
