//! Lossless conversion between bytes and strings. It is needed because keys and JSON are Unicode,
//! while Redis names are arbitrary bytes.
//!
//! NUL and every byte that is not valid UTF-8 are mapped to the private-use character U+10FE00 plus
//! the byte's value. If a name already contains such a character, each byte of that character is
//! escaped in the same way.

use std::borrow::Cow;

const ESCAPE_BASE: u32 = 0x10_FE00;
/// The first byte of the UTF-8 encoding of every escape character.
const ESCAPE_LEAD_BYTE: u8 = 0xF4;

/// Converts bytes to a string. Valid UTF-8 without special characters stays as it is.
#[must_use]
pub fn to_text(bytes: &[u8]) -> Cow<'_, str> {
    // `fold` with `|` has no early exit, so the compiler can vectorize the scan.
    let has_special_byte = bytes
        .iter()
        .fold(false, |is_special, byte| is_special | (*byte == 0) | (*byte == ESCAPE_LEAD_BYTE));
    if !has_special_byte && let Ok(text) = std::str::from_utf8(bytes) {
        return Cow::Borrowed(text);
    }

    let mut text = String::with_capacity(bytes.len() + 16);
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            push_character(&mut text, character);
        }
        text.extend(chunk.invalid().iter().copied().filter_map(escape_byte));
    }
    Cow::Owned(text)
}

/// Returns whether [`to_bytes`] may return something other than the UTF-8 bytes of the string.
#[must_use]
pub fn has_escapes(text: &str) -> bool {
    text.as_bytes().contains(&ESCAPE_LEAD_BYTE)
}

/// Reverses [`to_text`].
#[must_use]
pub fn to_bytes(text: &str) -> Vec<u8> {
    if !has_escapes(text) {
        return text.into();
    }

    let mut bytes = Vec::with_capacity(text.len());
    for character in text.chars() {
        match unescape_char(character) {
            Some(byte) => bytes.push(byte),
            None => bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    bytes
}

/// Appends a character. NUL, and a character that would be mistaken for an escape, are escaped byte
/// by byte.
#[inline]
fn push_character(text: &mut String, character: char) {
    if character == '\0' || unescape_char(character).is_some() {
        text.extend(character.encode_utf8(&mut [0; 4]).bytes().filter_map(escape_byte));
    } else {
        text.push(character);
    }
}

/// Never returns `None`, because all 256 code points from [`ESCAPE_BASE`] on are characters.
fn escape_byte(byte: u8) -> Option<char> {
    char::from_u32(ESCAPE_BASE + u32::from(byte))
}

/// Returns the byte that a character stands for, if the character is an escape.
fn unescape_char(character: char) -> Option<u8> {
    let byte = u8::try_from(u32::from(character).checked_sub(ESCAPE_BASE)?).ok()?;
    // Other ASCII bytes are always valid UTF-8, so they are never escaped.
    let can_be_escaped = byte == 0 || !byte.is_ascii();
    can_be_escaped.then_some(byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arbitrary_bytes_round_trip() {
        let special = [0, b'a', 0x80, 0x8F, 0xB8, 0xBA, 0xBF, 0xC3, ESCAPE_LEAD_BYTE, 0xFF];
        for number in 0..100_000_usize {
            let bytes: Vec<u8> =
                (0..5).map(|digit| special[number / 10_usize.pow(digit) % 10]).collect();
            let text = to_text(&bytes);
            assert!(!text.contains('\0'), "{bytes:?}");
            assert_eq!(to_bytes(&text), bytes);
        }
    }
}
