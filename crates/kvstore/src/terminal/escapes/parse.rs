//! Parses backslash escapes, such as `\x81`, `\u{1b}` and `\n`, in the arguments that name keys.

use kvstore_types::escape::{to_bytes, to_text};

/// Converts an escaped name, as printed by the command line or `redis-cli`, to the stored name.
///
/// # Errors
/// Returns a message if a backslash does not start a known escape sequence.
pub(crate) fn unescape(shown: &str) -> Result<String, String> {
    let mut bytes = Vec::with_capacity(shown.len());
    let mut unread = shown;
    while let Some((plain, after_backslash)) = unread.split_once('\\') {
        let (escaped_bytes, after_escape) = decode_escape(after_backslash)?;
        bytes.extend(to_bytes(plain));
        bytes.extend(escaped_bytes);
        unread = after_escape;
    }

    bytes.extend(to_bytes(unread));
    Ok(to_text(&bytes).into_owned())
}

/// Parses the escape that follows a backslash. Returns its bytes and the remaining text.
fn decode_escape(after_backslash: &str) -> Result<(Vec<u8>, &str), String> {
    if let Some((character, after_escape)) = unicode_escape(after_backslash) {
        return Ok((to_bytes(&character.to_string()), after_escape));
    }
    if let Some((byte, after_escape)) = byte_escape(after_backslash) {
        return Ok((vec![byte], after_escape));
    }

    let start: String = after_backslash.chars().take(3).collect();
    Err(format!(
        "the escape sequence at \\{start} is invalid; write a byte as \\x81, a character as \
         \\u{{1b}}, and a backslash as \\\\"
    ))
}

/// Parses an escape such as `u{1b}`, which follows a backslash, and returns the remaining text too.
pub(super) fn unicode_escape(text: &str) -> Option<(char, &str)> {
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
