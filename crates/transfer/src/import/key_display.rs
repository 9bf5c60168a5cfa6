//! A key as messages of an import name it.

use crate::{escape::escape, wording};

/// Characters of a key that a message shows.
const KEY_DISPLAY_CHARS_MAX: usize = 60;

/// The beginning of a key, in quotes and without what could steer a terminal.
pub(super) fn display_key(key: &[u8]) -> String {
    format!("\"{}\"", wording::shorten(&escape(key), KEY_DISPLAY_CHARS_MAX))
}
