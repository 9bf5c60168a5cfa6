//! Converts an input stream from the UTF-16 that PowerShell and Notepad write to UTF-8, without
//! loading it into memory.

use std::{
    io::{self, BufRead, Read},
    ops::Range,
};

use kvstore_text::{UnitDecoder, invalid_utf_16};
pub(crate) use kvstore_text::{detect_utf_16, strip_bom};

/// The number of UTF-8 bytes that are decoded at a time.
const CHUNK_BYTES: usize = 64 << 10;
/// The UTF-16 code units that begin a surrogate pair.
const HIGH_SURROGATES: Range<u16> = 0xd800..0xdc00;

/// A reader that converts UTF-16 to UTF-8. Any other input is passed through unchanged.
pub(crate) struct Utf8Reader<R> {
    inner: R,
    encoding: TextEncoding,
    /// The decoded UTF-8 bytes. `read` is the number that have been consumed.
    decoded: Vec<u8>,
    read: usize,
}

enum TextEncoding {
    /// The encoding has not been detected yet.
    Unknown,
    Utf8,
    Utf16(UnitDecoder),
}

impl<R: BufRead> Utf8Reader<R> {
    pub(crate) const fn new(inner: R) -> Self {
        Self { inner, encoding: TextEncoding::Unknown, decoded: Vec::new(), read: 0 }
    }

    /// Detects the encoding, and skips the byte order mark of UTF-16.
    fn detect_encoding(&mut self) -> io::Result<TextEncoding> {
        let Some((decode_unit, bom_len)) = detect_utf_16(self.inner.fill_buf()?) else {
            return Ok(TextEncoding::Utf8);
        };
        self.inner.consume(bom_len);
        Ok(TextEncoding::Utf16(decode_unit))
    }

    /// Decodes the next chunk into the buffer, which stays empty at the end of the input.
    fn decode_chunk(&mut self, decode_unit: UnitDecoder) -> io::Result<()> {
        self.read = 0;
        self.decoded = Vec::with_capacity(CHUNK_BYTES);

        while self.decoded.len() < CHUNK_BYTES {
            let Some(character) = self.next_character(decode_unit)? else { break };
            self.decoded.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        }
        Ok(())
    }

    /// Reads one code unit, or two for a surrogate pair. Returns `None` at the end of the input.
    fn next_character(&mut self, decode_unit: UnitDecoder) -> io::Result<Option<char>> {
        let Some(first) = self.next_unit(decode_unit)? else { return Ok(None) };
        let second =
            if HIGH_SURROGATES.contains(&first) { self.next_unit(decode_unit)? } else { None };

        let units = [first].into_iter().chain(second);
        char::decode_utf16(units).next().transpose().map_err(|_| invalid_utf_16())
    }

    fn next_unit(&mut self, decode_unit: UnitDecoder) -> io::Result<Option<u16>> {
        let Some(first) = self.next_byte()? else { return Ok(None) };
        let second = self.next_byte()?.ok_or_else(invalid_utf_16)?;
        Ok(Some(decode_unit([first, second])))
    }

    fn next_byte(&mut self) -> io::Result<Option<u8>> {
        let byte = self.inner.fill_buf()?.first().copied();
        if byte.is_some() {
            self.inner.consume(1);
        }
        Ok(byte)
    }
}

impl<R: BufRead> BufRead for Utf8Reader<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if matches!(self.encoding, TextEncoding::Unknown) {
            self.encoding = self.detect_encoding()?;
        }
        let TextEncoding::Utf16(decode_unit) = self.encoding else { return self.inner.fill_buf() };

        if self.read >= self.decoded.len() {
            self.decode_chunk(decode_unit)?;
        }
        self.decoded.get(self.read..).ok_or_else(|| {
            io::Error::other("internal error: the read position is outside the decoded text")
        })
    }

    fn consume(&mut self, bytes: usize) {
        match self.encoding {
            TextEncoding::Utf16(_) => self.read += bytes,
            TextEncoding::Unknown | TextEncoding::Utf8 => self.inner.consume(bytes),
        }
    }
}

impl<R: BufRead> Read for Utf8Reader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let read = self.fill_buf()?.read(out)?;
        self.consume(read);
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use kvstore_text::decode;

    use super::*;

    const BOM: &str = "\u{feff}";

    fn utf_16_of(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    fn read(bytes: &[u8]) -> io::Result<String> {
        let mut text = String::new();
        // Use a buffer so small that characters span buffer boundaries.
        Utf8Reader::new(io::BufReader::with_capacity(3, bytes))
            .read_to_string(&mut text)
            .map(|_| text)
    }

    #[test]
    fn text_is_the_same_in_every_encoding() {
        let text = format!("{{\"key\": \"ké 🦀\"}}{}", "é🦀".repeat(CHUNK_BYTES / 4));
        let with_bom = format!("{BOM}{text}");
        for bytes in [
            text.clone().into_bytes(),
            with_bom.clone().into_bytes(),
            utf_16_of(&text, u16::to_le_bytes),
            utf_16_of(&with_bom, u16::to_le_bytes),
            // iconv adds a second BOM if the text already has one.
            utf_16_of(&format!("{BOM}{with_bom}"), u16::to_le_bytes),
            utf_16_of(&text, u16::to_be_bytes),
            utf_16_of(&with_bom, u16::to_be_bytes),
        ] {
            assert!(decode(&bytes).expect("text") == text, "{:?}", bytes.get(..4));
            assert!(
                strip_bom(read(&bytes).expect("text").as_bytes()) == text.as_bytes(),
                "{:?}",
                bytes.get(..4)
            );
        }
        assert_eq!(read(b"").expect("nothing"), "");
        assert_eq!(read(b"x").expect("a letter"), "x");
    }

    #[test]
    fn invalid_utf_16_is_an_error_instead_of_truncated_text() {
        for bytes in [&b"\xff\xfea\0b"[..], b"\xff\xfe\x00\xd8a\0", b"\xff\xfe\x00\xd8"] {
            for error in [
                read(bytes).expect_err("the input is invalid").to_string(),
                decode(bytes).expect_err("the input is invalid").to_string(),
            ] {
                assert!(
                    error.contains("invalid UTF-16"),
                    "unexpected error for {bytes:?}: {error}"
                );
            }
        }
    }
}
