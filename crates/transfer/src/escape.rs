//! Escaping for a terminal: what others stored or sent must not steer it.

use std::fmt::Write as _;

/// JSON in which nothing steers a terminal: the same document, with more of its characters escaped as JSON escapes them.
pub fn escape_json(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    for character in json.chars() {
        if is_invisible_formatting(character)
            || (character.is_control() && !character.is_ascii_whitespace())
        {
            for unit in character.encode_utf16(&mut [0; 2]) {
                // Writing to a String can't fail.
                let _ = write!(text, "\\u{unit:04x}");
            }
        } else {
            text.push(character);
        }
    }
    text
}

/// A message, which may name what others stored or sent: nothing in it steers a terminal. Its lines are kept, and so is what is
/// escaped in it already.
pub fn escape_for_terminal(message: &str) -> String {
    escape_except(message.as_bytes(), |character| matches!(character, '\n' | '\t' | '\\'))
}

/// Bytes as text of one line: control characters can't reach the terminal, and bytes that are not UTF-8 are still told apart.
pub fn escape(bytes: &[u8]) -> String {
    escape_except(bytes, |_| false)
}

/// The same, with line breaks and tabs as they are.
pub fn escape_lines(bytes: &[u8]) -> String {
    escape_except(bytes, |character| matches!(character, '\n' | '\t'))
}

fn escape_except(bytes: &[u8], keep: impl Fn(char) -> bool) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                character if keep(character) => text.push(character),
                '\\' => text.push_str("\\\\"),
                character if is_invisible_formatting(character) => {
                    text.extend(character.escape_unicode())
                }
                character if character.is_control() => text.extend(character.escape_default()),
                character => text.push(character),
            }
        }
        for byte in chunk.invalid() {
            // Writing to a String can't fail.
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text
}

/// Marks that reorder or hide text are as good as control characters.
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
        assert_eq!(
            escape_for_terminal("a\u{9b}31m\\n\n\tb\u{202e}\u{7f}"),
            "a\\u{9b}31m\\n\n\tb\\u{202e}\\u{7f}"
        );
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
