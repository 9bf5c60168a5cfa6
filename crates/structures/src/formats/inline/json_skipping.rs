//! Finds the ends of JSON strings and of arrays of strings without parsing them. The text must have
//! no whitespace outside strings. Each `skip_` function returns the text that follows the value, or
//! `None` if the value is malformed.

/// Skips a string or an array of strings.
pub(super) fn skip_element(json: &[u8]) -> Option<&[u8]> {
    let Some(mut rest) = json.strip_prefix(b"[") else { return skip_string(json) };
    loop {
        match skip_string(rest)? {
            [b',', next @ ..] => rest = next,
            end => return end.strip_prefix(b"]"),
        }
    }
}

#[inline(always)]
pub(super) fn skip_string(json: &[u8]) -> Option<&[u8]> {
    let mut rest = json.strip_prefix(b"\"")?;
    loop {
        match rest.get(find_quote_or_escape(rest)?..)? {
            [b'"', after @ ..] => return Some(after),
            // Skip the backslash and the byte after it, which may be a quote.
            escape => rest = escape.get(2..)?,
        }
    }
}

/// Tests eight bytes at once, because most strings are too short to repay a call of `memchr`.
#[inline(always)]
pub(super) fn find_quote_or_escape(text: &[u8]) -> Option<usize> {
    if let Some(word) = text.first_chunk() {
        let word = u64::from_le_bytes(*word);
        let found = mark_byte(word, b'"') | mark_byte(word, b'\\');
        if found != 0 {
            return Some(found.trailing_zeros() as usize / 8);
        }
    }

    memchr::memchr2(b'"', b'\\', text)
}

/// Returns 0 if no byte of `word` equals `byte`. Otherwise, the lowest byte that equals `byte` is
/// the lowest one whose high bit is set in the result.
///
/// The XOR turns each matching byte into 0. Subtracting 1 from every byte turns such a byte into
/// 0xFF, and `!difference` excludes the bytes whose high bit was already set. The borrow from a
/// match can mark higher bytes wrongly, but never a lower one.
#[inline(always)]
fn mark_byte(word: u64, byte: u8) -> u64 {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    let difference = word ^ (ONES * u64::from(byte));
    difference.wrapping_sub(ONES) & !difference & (ONES << 7)
}
