//! Formats keys for the messages of an import.

use kvstore_text::escape;

/// The maximum number of characters of a key that a message shows.
const KEY_DISPLAY_CHARS_MAX: usize = 60;

/// Returns the key quoted, shortened and with control characters escaped.
pub(crate) fn display_key(key: &[u8]) -> String {
    format!("\"{}\"", kvstore_text::shorten(&escape(key), KEY_DISPLAY_CHARS_MAX))
}
