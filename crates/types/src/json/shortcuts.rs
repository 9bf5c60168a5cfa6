//! Recognizes two forms of valid JSON without a parser. Counters and Redis hashes have these forms,
//! and are rewritten constantly. `false` only means that the full parser must decide.

use foldhash::{HashSet, HashSetExt as _};

use crate::limits::INLINE_VALUE_BYTES_MAX;

/// The size of a short field such as `"a":"1",`, for estimating how many fields an object has.
pub(super) const SHORT_FIELD_BYTES: usize = 8;

/// Accepts a positive integer that is short enough to fit in a `u64`.
pub(super) fn is_short_integer(text: &[u8]) -> bool {
    text.len() < 20
        && matches!(text, [b'1'..=b'9', rest @ ..] if rest.iter().all(u8::is_ascii_digit))
}

/// Accepts an object that has only strings without escape sequences, and no whitespace around them,
/// such as `{"a":"1","b":"2"}`.
pub(super) fn is_plain_object(text: &[u8]) -> bool {
    if text.len() > INLINE_VALUE_BYTES_MAX || !text.ends_with(b"\"}") || has_special_byte(text) {
        return false;
    }

    let mut names = HashSet::with_capacity(text.len() / SHORT_FIELD_BYTES);
    let mut unread = text;
    while unread != b"}" {
        let opening = if names.is_empty() { b"{\"" } else { b",\"" };
        let Some(name) = take_string(&mut unread, opening) else { return false };
        let is_duplicate = !names.insert(name);
        let value = take_string(&mut unread, b":\"");
        if is_duplicate || value.is_none() {
            return false;
        }
    }
    true
}

/// Returns whether the text contains a control character or a backslash.
fn has_special_byte(text: &[u8]) -> bool {
    // `fold` with `|` has no early exit, so the compiler can vectorize the scan.
    text.iter().fold(false, |found, byte| found | (*byte < b' ') | (*byte == b'\\'))
}

/// Removes `opening`, the string after it and its closing quote.
fn take_string<'a>(rest: &mut &'a [u8], opening: &[u8; 2]) -> Option<&'a [u8]> {
    let text = rest.strip_prefix(opening)?;
    let (string, from_quote) = text.split_at(text.iter().position(|byte| *byte == b'"')?);
    let (_quote, after_quote) = from_quote.split_first()?;
    *rest = after_quote;
    Some(string)
}
