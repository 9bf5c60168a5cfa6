//! Escapes text for a terminal, and shows the binary bytes of Redis names as escapes such as
//! `\x81`.
//!
//! Redis names are arbitrary bytes, but keys are Unicode. A binary byte, which is NUL or a byte
//! that is not valid UTF-8, is therefore stored as a private-use character. For example, the byte
//! 0x81 is stored as U+10FE81.

mod parse;

use std::fmt::Write as _;

use kvstore_text::escape_except;
use kvstore_types::escape::{has_escapes as has_binary_bytes, to_bytes};

pub(crate) use self::parse::unescape;
use self::parse::unicode_escape;

/// Escapes a message that may contain untrusted text. Line breaks, tabs and existing backslash
/// escapes are preserved.
pub(crate) fn escape_for_terminal(message: &str) -> String {
    let escaped =
        escape_except(message.as_bytes(), |character| matches!(character, '\n' | '\t' | '\\'));
    show_binary(undo_debug_escapes_of_binary_bytes(&escaped))
}

/// Messages quote keys with `Debug`, which writes U+10FE81 as `\u{10fe81}`. This turns such escapes
/// back into characters, so that [`show_binary`] finds them. All other escapes remain unchanged.
fn undo_debug_escapes_of_binary_bytes(escaped: &str) -> String {
    let mut text = String::with_capacity(escaped.len());
    let mut unread = escaped;
    while let Some((plain, after_backslash)) = unread.split_once('\\') {
        text.push_str(plain);
        if let Some((character, after_escape)) = unicode_escape(after_backslash)
            && binary_byte(character).is_some()
        {
            text.push(character);
            unread = after_escape;
        } else if let Some(after_pair) = after_backslash.strip_prefix('\\') {
            // Consume `\\` as a pair, so that a `u{...}` that follows it stays literal text.
            text.push_str(r"\\");
            unread = after_pair;
        } else {
            text.push('\\');
            unread = after_backslash;
        }
    }
    text + unread
}

/// Replaces the private-use characters that represent the binary bytes of a Redis key, field or
/// element with escapes such as `\x81`. Terminals draw all of these characters as the same box.
pub(crate) fn show_binary(text: String) -> String {
    if !has_binary_bytes(&text) {
        return text;
    }

    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        match binary_byte(character) {
            // Writing to a `String` cannot fail.
            Some(byte) => drop(write!(shown, "\\x{byte:02x}")),
            None => shown.push(character),
        }
    }
    shown
}

/// Returns the byte that a private-use character represents in a Redis name.
fn binary_byte(character: char) -> Option<u8> {
    let mut buffer = [0; 4];
    let text = character.encode_utf8(&mut buffer);
    if !has_binary_bytes(text) {
        return None;
    }

    let [byte] = <[u8; 1]>::try_from(to_bytes(text)).ok()?;
    Some(byte)
}

#[cfg(test)]
mod tests {
    use kvstore_text::escape;
    use kvstore_types::escape::to_text;

    use super::*;

    #[test]
    fn message_keeps_its_lines_and_backslashes() {
        assert_eq!(
            escape_for_terminal("a\u{9b}31m\\n\n\tb\u{202e}\u{7f}"),
            "a\\u{9b}31m\\n\n\tb\\u{202e}\\u{7f}"
        );
    }

    #[test]
    fn shown_names_convert_back_to_the_stored_names() {
        let special = [0, 5, b'\n', b'\\', b'x', b'"', 0x80, 0x8F, 0xB8, 0xC3, 0xF4];
        for number in 0..11_usize.pow(4) {
            let bytes = [0, 1, 2, 3].map(|digit| special[number / 11_usize.pow(digit) % 11]);
            let name = to_text(&bytes);
            let listed = show_binary(escape(name.as_bytes()));
            let quoted = escape_for_terminal(&format!("{name:?}"));
            for shown in [&listed, &quoted[1..quoted.len() - 1]] {
                assert!(to_bytes(shown) == shown.as_bytes() && !shown.contains("10fe8"), "{shown}");
                assert_eq!(unescape(shown).as_deref(), Ok(&*name), "{shown}");
            }
        }
        assert_eq!(unescape(r"caf\xc3\xa9\a").as_deref(), Ok("café\u{7}"));
        for invalid in [r"\", r"\x8", r"\x+1", r"\xé", r"\q", r"\é", r"\u{}", r"\u{d800}", r"\u{1b"]
        {
            assert!(unescape(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn text_that_resembles_a_binary_byte_is_left_in_messages() {
        let message = format!("{:?}", r"\u{10fe81}");
        assert_eq!(escape_for_terminal(&message), message);
    }
}
