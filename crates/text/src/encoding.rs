//! Decodes text that fits in memory. The text is UTF-8, unless a byte order mark (BOM) announces
//! UTF-16.

use std::io;

use encoding_rs::UTF_8;

/// Decodes the content of a file, and removes its BOM.
///
/// # Errors
/// Fails if the content is malformed or has a NUL character.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);
    let text = checked_text(&text)?;

    if is_malformed {
        let before = text.chars().take_while(|character| *character != char::REPLACEMENT_CHARACTER);
        let line = 1 + before.filter(|character| *character == '\n').count();
        let message = format!("line {line} is not {}; save the file as UTF-8", encoding.name());
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    Ok(text)
}

/// Like [`decode`], but replaces malformed characters.
pub(crate) fn decode_lossy(bytes: &[u8]) -> io::Result<String> {
    let (text, ..) = UTF_8.decode(bytes);
    checked_text(&text)
}

fn checked_text(text: &str) -> io::Result<String> {
    if text.contains('\0') {
        let message = "it contains NUL characters, so it is binary data, UTF-32, or UTF-16 without \
                       a byte order mark; use text in UTF-8";
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }

    // iconv adds a second BOM if the text already has one.
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}
