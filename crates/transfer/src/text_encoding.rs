//! Text files as other systems write them: UTF-8, with or without its mark, and the UTF-16 of PowerShell and Notepad.

use std::io::{self, BufRead, Read};

use anyhow::{Context, anyhow};

/// Bytes of UTF-8 that are made at one time.
const CHUNK_BYTES: usize = 64 << 10;
const MARK: &str = "\u{feff}";

/// How two bytes make a unit of UTF-16.
type Unit = fn([u8; 2]) -> u16;

/// The text of a file.
///
/// # Errors
/// Names the line that is not text, and the cure.
pub fn decode(bytes: &[u8]) -> anyhow::Result<String> {
    let text = match utf_16(bytes) {
        Some((unit, mark)) => {
            let (pairs, rest) = bytes.get(mark..).unwrap_or_default().as_chunks();
            let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
            let text = String::from_utf16(&units).ok().filter(|_| rest.is_empty());
            text.context("it is damaged UTF-16; save it as UTF-8")?
        }
        None => String::from_utf8(bytes.to_vec()).map_err(|error| {
            let before = bytes.iter().take(error.utf8_error().valid_up_to());
            let line = 1 + before.filter(|byte| **byte == b'\n').count();
            anyhow!("line {line} is not UTF-8; save the file as UTF-8, or convert it: iconv -f WINDOWS-1252 -t UTF-8")
        })?,
    };
    Ok(text.strip_prefix(MARK).map(str::to_owned).unwrap_or(text))
}

/// Text without the mark of UTF-8 that some programs put first.
pub(crate) fn without_mark(text: &[u8]) -> &[u8] {
    text.strip_prefix(MARK.as_bytes()).unwrap_or(text)
}

/// How the units of UTF-16 are made, and how many bytes its mark has; `None` of other text. Without a mark it is known by the zero beside
/// its first letter: no settings, and no JSON, begin with another one.
pub(crate) fn utf_16(beginning: &[u8]) -> Option<(Unit, usize)> {
    match beginning {
        [0xff, 0xfe, ..] => Some((u16::from_le_bytes, 2)),
        [0xfe, 0xff, ..] => Some((u16::from_be_bytes, 2)),
        [1..=0xff, 0, ..] => Some((u16::from_le_bytes, 0)),
        [0, 1..=0xff, ..] => Some((u16::from_be_bytes, 0)),
        _ => None,
    }
}

/// Reads text as UTF-8. What is UTF-8 already, or no text at all, is read as it is.
pub(crate) struct Utf8Reader<R> {
    inner: R,
    form: Form,
    /// What was made of UTF-16 and is not read yet.
    made: Vec<u8>,
    read: usize,
}

enum Form {
    /// Nothing was read yet.
    Unknown,
    Plain,
    Utf16(Unit),
}

impl<R: BufRead> Utf8Reader<R> {
    pub(crate) const fn new(inner: R) -> Self {
        Self { inner, form: Form::Unknown, made: Vec::new(), read: 0 }
    }

    /// Makes the next UTF-8; none at the end.
    fn make(&mut self, unit: Unit) -> io::Result<()> {
        (self.read, self.made) = (0, Vec::with_capacity(CHUNK_BYTES));
        while self.made.len() < CHUNK_BYTES {
            let Some(first) = self.next_unit(unit)? else { break };
            let second =
                if (0xd800..0xdc00).contains(&first) { self.next_unit(unit)? } else { None };
            for character in char::decode_utf16([Some(first), second].into_iter().flatten()) {
                let character = character.map_err(|_| damaged())?;
                self.made.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            }
        }
        Ok(())
    }

    fn next_unit(&mut self, unit: Unit) -> io::Result<Option<u16>> {
        let Some(first) = self.next_byte()? else { return Ok(None) };
        let second = self.next_byte()?.ok_or_else(damaged)?;
        Ok(Some(unit([first, second])))
    }

    fn next_byte(&mut self) -> io::Result<Option<u8>> {
        let byte = self.inner.fill_buf()?.first().copied();
        self.inner.consume(usize::from(byte.is_some()));
        Ok(byte)
    }
}

impl<R: BufRead> BufRead for Utf8Reader<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if matches!(self.form, Form::Unknown) {
            let found = utf_16(self.inner.fill_buf()?);
            self.inner.consume(found.map_or(0, |(_, mark)| mark));
            self.form = found.map_or(Form::Plain, |(unit, _)| Form::Utf16(unit));
        }
        let Form::Utf16(unit) = self.form else { return self.inner.fill_buf() };
        if self.read >= self.made.len() {
            self.make(unit)?;
        }
        Ok(self.made.get(self.read..).unwrap_or_default())
    }

    fn consume(&mut self, bytes: usize) {
        match self.form {
            Form::Utf16(_) => self.read += bytes,
            Form::Unknown | Form::Plain => self.inner.consume(bytes),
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

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "it is damaged UTF-16; save it as UTF-8")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf_16_of(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    fn read(bytes: &[u8]) -> io::Result<String> {
        let mut text = String::new();
        // A buffer in which no character fits as a whole.
        Utf8Reader::new(io::BufReader::with_capacity(3, bytes))
            .read_to_string(&mut text)
            .map(|_| text)
    }

    #[test]
    fn text_is_the_same_in_every_encoding() {
        let text = format!("{{\"key\": \"ké 🦀\"}}{}", "é🦀".repeat(CHUNK_BYTES / 4));
        let marked = format!("{MARK}{text}");
        for bytes in [
            text.clone().into_bytes(),
            marked.clone().into_bytes(),
            utf_16_of(&text, u16::to_le_bytes),
            utf_16_of(&marked, u16::to_le_bytes),
            // As iconv makes it of text with a mark.
            utf_16_of(&format!("{MARK}{marked}"), u16::to_le_bytes),
            utf_16_of(&text, u16::to_be_bytes),
            utf_16_of(&marked, u16::to_be_bytes),
        ] {
            assert!(decode(&bytes).expect("text") == text, "{:?}", bytes.get(..4));
            assert!(
                without_mark(read(&bytes).expect("text").as_bytes()) == text.as_bytes(),
                "{:?}",
                bytes.get(..4)
            );
        }
        assert_eq!(read(b"").expect("nothing"), "");
        assert_eq!(read(b"x").expect("a letter"), "x");
    }

    #[test]
    fn damaged_utf_16_is_an_error_and_never_less_text() {
        for bytes in [&b"\xff\xfea\0b"[..], b"\xff\xfe\x00\xd8a\0", b"\xff\xfe\x00\xd8"] {
            for error in [
                read(bytes).expect_err("it is damaged").to_string(),
                decode(bytes).expect_err("it is damaged").to_string(),
            ] {
                assert!(error.contains("damaged UTF-16"), "{bytes:?} said {error}");
            }
        }
    }
}
