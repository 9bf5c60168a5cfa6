//! A key as messages of an import name it.

use crate::{escape::escape, wording};

/// Characters of a key that a message shows.
const KEY_SHOWN_CHARS: usize = 60;

/// The beginning of a key, in quotes and without what could steer a terminal.
pub(super) fn shown(key: &[u8]) -> String {
    format!("\"{}\"", wording::shorten(&escape(key), KEY_SHOWN_CHARS))
}
