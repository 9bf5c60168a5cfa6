//! Shows the binary bytes of Redis names as escapes, and parses those escapes in arguments.
//!
//! Redis names are arbitrary bytes, but keys are Unicode. A binary byte, which is NUL or a byte
//! that is not valid UTF-8, is therefore stored as the private-use character U+10FE00 plus the
//! byte's value. `to_text` and `to_bytes` convert between the two forms, and `has_escapes` looks
//! for these characters, not for backslashes.
//!
//! For example, the byte 0x81 is stored as U+10FE81, which `Debug` formats as `\u{10fe81}`. This
//! module shows both as `\x81`, and `unescape` turns `\x81` back into U+10FE81.

use std::fmt::Write as _;

use kvstore_text::escape_except;
use kvstore_types::escape::{has_escapes, to_bytes, to_text};

/// Escapes a message that may contain untrusted text. Line breaks, tabs and existing backslash
/// escapes are preserved.
///
/// Private-use characters that represent binary bytes are shown as in [`show_binary`]. This also
/// applies if `Debug` formatting has already turned such a character into a `\u{...}` escape.
pub(crate) fn escape_for_terminal(message: &str) -> String {
    let escaped =
        escape_except(message.as_bytes(), |character| matches!(character, '\n' | '\t' | '\\'));
    show_binary(restore_binary_characters(&escaped))
}

/// Turns each `\u{...}` escape that represents a binary byte back into its private-use character,
/// so that [`show_binary`] can show the byte. All other escapes remain unchanged.
fn restore_binary_characters(escaped: &str) -> String {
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
    if !has_escapes(&text) {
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

/// Converts an escaped name, as printed by the command line or `redis-cli`, to the stored name.
///
/// # Errors
/// Returns a message if a backslash does not start a known escape sequence.
pub(crate) fn unescape(shown: &str) -> Result<String, String> {
    let mut bytes = Vec::with_capacity(shown.len());
    let mut unread = shown;
    while let Some((plain, after_backslash)) = unread.split_once('\\') {
        bytes.extend(to_bytes(plain));
        unread = decode_escape(after_backslash, &mut bytes)?;
    }

    bytes.extend(to_bytes(unread));
    Ok(to_text(&bytes).into_owned())
}

/// Appends the value of the escape that follows a backslash, and returns the remaining text.
fn decode_escape<'a>(after_backslash: &'a str, bytes: &mut Vec<u8>) -> Result<&'a str, String> {
    if let Some((character, after_escape)) = unicode_escape(after_backslash) {
        bytes.extend(to_bytes(character.encode_utf8(&mut [0; 4])));
        return Ok(after_escape);
    }
    if let Some((byte, after_escape)) = byte_escape(after_backslash) {
        bytes.push(byte);
        return Ok(after_escape);
    }

    let start: String = after_backslash.chars().take(3).collect();
    Err(format!(
        "the escape sequence at \\{start} is invalid; write a byte as \\x81, a character as \
         \\u{{1b}}, and a backslash as \\\\"
    ))
}

/// Returns the byte that a private-use character represents in a Redis name.
fn binary_byte(character: char) -> Option<u8> {
    let mut buffer = [0; 4];
    let text = character.encode_utf8(&mut buffer);
    if !has_escapes(text) {
        return None;
    }

    let [byte] = <[u8; 1]>::try_from(to_bytes(text)).ok()?;
    Some(byte)
}

/// Parses an escape such as `u{1b}`, which follows a backslash, and returns the remaining text too.
fn unicode_escape(text: &str) -> Option<(char, &str)> {
    let text = text.strip_prefix("u{")?;
    let digits_end = text.find(|digit: char| !digit.is_ascii_hexdigit())?;
    let (digits, rest) = text.split_at(digits_end);

    let code_point = u32::from_str_radix(digits, 16).ok()?;
    Some((char::from_u32(code_point)?, rest.strip_prefix('}')?))
}

/// Like [`unicode_escape`], for an escape that represents one byte, such as `x81` or `n`.
fn byte_escape(text: &str) -> Option<(u8, &str)> {
    let (letter, rest) = text.split_at_checked(1)?;
    if letter == "x" {
        return hex_byte(rest);
    }

    let byte = match letter {
        "a" => 0x07,
        "b" => 0x08,
        "n" => b'\n',
        "r" => b'\r',
        "t" => b'\t',
        "\\" => b'\\',
        "\"" => b'"',
        "'" => b'\'',
        _ => return None,
    };
    Some((byte, rest))
}

/// Parses two hexadecimal digits, and returns the remaining text too.
fn hex_byte(text: &str) -> Option<(u8, &str)> {
    // `from_str_radix` would accept a plus sign.
    if text.starts_with('+') {
        return None;
    }

    let (digits, rest) = text.split_at_checked(2)?;
    Some((u8::from_str_radix(digits, 16).ok()?, rest))
}

#[cfg(test)]
mod tests {
    use kvstore_text::escape;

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
