//! Formats keys and function libraries for the messages of an import.

use kvstore_text::escape;

/// The maximum number of characters of a key that a message shows.
const KEY_DISPLAY_CHARS_MAX: usize = 60;

/// A message shows at most this many characters of a library's first line.
const HEADER_CHARS_MAX: usize = 80;

/// Returns the key quoted, shortened and with control characters escaped.
pub(crate) fn display_key(key: &[u8]) -> String {
    format!("\"{}\"", kvstore_text::shorten(&escape(key), KEY_DISPLAY_CHARS_MAX))
}

/// Names a library by its first line.
pub(crate) fn describe_library(code: &str) -> String {
    let header = code.lines().next().unwrap_or_default();
    let header: String = header.chars().take(HEADER_CHARS_MAX).collect();
    format!("the function library {header:?}")
}

/// Escapes the line breaks in a message, which may quote the input, as a parser's errors do.
pub(crate) fn on_one_line(message: &str) -> String {
    message.replace('\n', "\\n")
}
