//! Escapes untrusted text so that it cannot inject control sequences into a terminal.

use std::fmt::Write as _;

/// Replaces control and invisible characters in JSON with `\u` escapes. The result is an equivalent
/// document.
pub fn escape_json(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    for character in json.chars() {
        // Line breaks and tabs remain, because they can only be the layout of a valid document.
        let is_harmful_control = character.is_control() && !character.is_ascii_whitespace();
        if is_harmful_control || is_invisible_formatting(character) {
            for unit in character.encode_utf16(&mut [0; 2]) {
                // Writing to a `String` cannot fail.
                let _ = write!(text, "\\u{unit:04x}");
            }
        } else {
            text.push(character);
        }
    }
    text
}

/// Converts bytes to a single printable line. Control characters and invalid UTF-8 bytes are
/// escaped unambiguously.
pub fn escape(bytes: &[u8]) -> String {
    escape_except(bytes, |_| false)
}

/// Like [`escape`], but preserves line breaks and tabs.
pub fn escape_lines(bytes: &[u8]) -> String {
    escape_except(bytes, |character| matches!(character, '\n' | '\t'))
}

/// Like [`escape`], but preserves the characters that `keep` accepts.
pub fn escape_except(bytes: &[u8], keep: impl Fn(char) -> bool) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            if keep(character) {
                text.push(character);
            } else {
                push_printable(&mut text, character);
            }
        }

        for byte in chunk.invalid() {
            // Writing to a `String` cannot fail.
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text
}

/// Appends a character, as an escape if it is a backslash or cannot be printed safely.
#[inline]
fn push_printable(text: &mut String, character: char) {
    if character == '\\' {
        text.push_str("\\\\");
    } else if is_invisible_formatting(character) {
        text.extend(character.escape_unicode());
    } else if character.is_control() {
        text.extend(character.escape_default());
    } else {
        text.push(character);
    }
}

/// Returns whether a character can reorder or hide text. Such characters are escaped like control
/// characters.
const fn is_invisible_formatting(character: char) -> bool {
    matches!(
        character,
        '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{e0000}'..='\u{e007f}'
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(escape(b"a\x1b[31m\tb\n"), "a\\u{1b}[31m\\tb\\n");
        assert_eq!(escape(b"\xff\\"), "\\xff\\\\");
        assert_eq!(escape("\u{202e}é".as_bytes()), "\\u{202e}é");
        assert_eq!(escape_lines(b"a\n\tb\r"), "a\n\tb\\r");
    }

    #[test]
    fn escaped_json_is_the_same_document() {
        let stored = "é\u{1b}\u{7f}\u{85}\u{9b}31m\u{61c}\u{202e}\u{e0041}\\ \"\n";
        let document = serde_json::to_string_pretty(&[stored]).expect("JSON");
        let escaped = escape_json(&document);
        assert!(
            escaped.contains("\\u007f\\u0085\\u009b31m\\u061c\\u202e\\udb40\\udc41"),
            "{escaped}"
        );
        assert!(
            !escaped.chars().any(|character| is_invisible_formatting(character)
                || (character.is_control() && character != '\n')),
            "{escaped:?}"
        );
        assert_eq!(serde_json::from_str::<[String; 1]>(&escaped).expect("JSON"), [stored]);
    }
}
