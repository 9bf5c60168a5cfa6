//! Decodes text in UTF-8, with or without a byte order mark (BOM), and in the UTF-16 that
//! PowerShell and Notepad write.

use std::io;

pub(crate) const BOM: &str = "\u{feff}";

/// Converts two bytes to a UTF-16 code unit, in a specific byte order.
pub type UnitDecoder = fn([u8; 2]) -> u16;

/// Decodes the content of a file.
///
/// # Errors
/// Returns an error with a hint if the content is not valid UTF-8 or UTF-16.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let text = match detect_utf_16(bytes) {
        Some((decode_unit, bom_len)) => {
            // `detect_utf_16` has matched the BOM, so the range always exists.
            decode_utf_16(bytes.get(bom_len..).unwrap_or_default(), decode_unit)?
        }
        None => decode_utf_8(bytes)?,
    };
    Ok(text.strip_prefix(BOM).map(str::to_owned).unwrap_or(text))
}

/// Strips a leading UTF-8 BOM.
#[must_use]
pub fn strip_bom(text: &[u8]) -> &[u8] {
    text.strip_prefix(BOM.as_bytes()).unwrap_or(text)
}

/// Detects UTF-16 and returns its byte order and the length of its BOM, or `None` for other text.
/// Without a BOM, UTF-16 is recognized by the zero byte in its first code unit, because settings,
/// tokens, PEM files and JSON always start with an ASCII character.
#[must_use]
pub fn detect_utf_16(beginning: &[u8]) -> Option<(UnitDecoder, usize)> {
    match beginning {
        [0xff, 0xfe, ..] => Some((u16::from_le_bytes, 2)),
        [0xfe, 0xff, ..] => Some((u16::from_be_bytes, 2)),
        [1..=0xff, 0, ..] => Some((u16::from_le_bytes, 0)),
        [0, 1..=0xff, ..] => Some((u16::from_be_bytes, 0)),
        _ => None,
    }
}

/// Returns the error for text that starts as UTF-16 but is not valid.
#[must_use]
pub fn invalid_utf_16() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the file contains invalid UTF-16; save it as UTF-8")
}

fn decode_utf_16(bytes: &[u8], decode_unit: UnitDecoder) -> io::Result<String> {
    let (pairs, odd_byte) = bytes.as_chunks();
    if !odd_byte.is_empty() {
        return Err(invalid_utf_16());
    }

    let units: Vec<u16> = pairs.iter().copied().map(decode_unit).collect();
    String::from_utf16(&units).map_err(|_| invalid_utf_16())
}

fn decode_utf_8(bytes: &[u8]) -> io::Result<String> {
    String::from_utf8(bytes.to_vec()).map_err(|error| {
        let before = bytes.iter().take(error.utf8_error().valid_up_to());
        let line = 1 + before.filter(|byte| **byte == b'\n').count();

        let message = format!(
            "line {line} is not UTF-8; save the file as UTF-8, or convert it: iconv -f \
             WINDOWS-1252 -t UTF-8"
        );
        io::Error::new(io::ErrorKind::InvalidData, message)
    })
}
