//! A pull parser for the outer levels of a JSON document. It buffers one value at a time, up to a
//! size limit, and uses `array.rs` to find the end of each value.

pub(super) mod array;
mod text_position;

use std::io::{self, BufRead};

use kvstore_text::StrayText;
use serde_json::value::RawValue;

use self::{array::ArrayScanner, text_position::TextPosition};
use crate::{limits::IMPORT_LINE_BYTES_MAX, text_encoding::strip_bom};

const TRUNCATED: &str = "unexpected EOF: the input may be truncated";

#[derive(Debug, thiserror::Error)]
pub(super) enum JsonReadError {
    #[error("cannot read the input: {0}")]
    Read(io::Error),
    #[error("line {line}: {reason}")]
    Syntax { line: u64, reason: String },
}

pub(super) struct JsonReader<'r> {
    reader: &'r mut dyn BufRead,
    value: Vec<u8>,
    position: TextPosition,
    /// Whether an object or array was just opened, so that no comma is expected before the next
    /// element.
    is_before_first_element: bool,
    /// The bracket, comma or colon that was just consumed, if no value has followed it.
    last_punctuation: Option<char>,
}

impl<'r> JsonReader<'r> {
    pub(super) fn new(reader: &'r mut dyn BufRead) -> Result<Self, JsonReadError> {
        let beginning = reader.fill_buf().map_err(JsonReadError::Read)?;
        let bom_len = beginning.len() - strip_bom(beginning).len();
        reader.consume(bom_len);

        Ok(Self {
            reader,
            value: Vec::new(),
            position: TextPosition::START,
            is_before_first_element: false,
            last_punctuation: None,
        })
    }

    /// Returns the current line number.
    pub(super) const fn line(&self) -> u64 {
        self.position.line
    }

    /// Skips whitespace and returns the next byte without consuming it, or `None` at the end of the
    /// input.
    pub(super) fn peek(&mut self) -> Result<Option<u8>, JsonReadError> {
        loop {
            match self.reader.fill_buf().map_err(JsonReadError::Read)?.first().copied() {
                Some(byte) if byte.is_ascii_whitespace() => self.consume_byte(byte),
                next => return Ok(next),
            }
        }
    }

    /// Consumes the opening bracket of an object or array.
    pub(super) fn open(&mut self, bracket: u8) -> Result<(), JsonReadError> {
        self.is_before_first_element = true;
        self.expect(bracket)
    }

    /// Returns the name of the next field, or `None` at the end of the object. The caller must then
    /// read the field's value.
    pub(super) fn next_field(&mut self) -> Result<Option<String>, JsonReadError> {
        if !self.has_next(b'}')? {
            return Ok(None);
        }

        let name = serde_json::from_str(self.value()?)
            .map_err(|_| self.syntax_error("expected a field name"))?;
        self.expect(b':')?;
        Ok(Some(name))
    }

    /// Returns the next element, or `None` at the end of the array.
    pub(super) fn next_element(&mut self) -> Result<Option<&str>, JsonReadError> {
        if self.has_next(b']')? { self.value().map(Some) } else { Ok(None) }
    }

    /// Reads and validates the next JSON value.
    pub(super) fn value(&mut self) -> Result<&str, JsonReadError> {
        self.reject_stray_text()?;
        self.last_punctuation = None;
        if matches!(self.peek()?, Some(b',' | b']' | b'}')) {
            return Err(self.syntax_error("expected a value"));
        }

        self.buffer_value()?;

        let start = self.position;
        let Some(text) = self.position.advance(&self.value) else {
            return Err(self.syntax_error("invalid UTF-8; save the file as UTF-8"));
        };

        match serde_json::from_str::<&RawValue>(text) {
            Ok(value) => Ok(value.get()),
            Err(error) => Err(JsonReadError::Syntax {
                line: start.line_of(&error),
                reason: start.describe(text, &error),
            }),
        }
    }

    /// Checks that only whitespace remains.
    pub(super) fn end(&mut self) -> Result<(), JsonReadError> {
        self.reject_stray_text()?;
        if self.peek()?.is_some() {
            Err(self.syntax_error("unexpected data after the end of the JSON document"))
        } else {
            Ok(())
        }
    }

    /// Fails with a specific message if stray text follows, such as a comment or a trailing comma.
    /// Do not call this if a comma may follow.
    pub(super) fn reject_stray_text(&mut self) -> Result<(), JsonReadError> {
        let Some(byte) = self.peek()? else { return Ok(()) };
        if can_start_value(byte) {
            return Ok(());
        }

        let rest = String::from_utf8_lossy(self.reader.fill_buf().map_err(JsonReadError::Read)?);
        let before = self.last_punctuation.map(String::from).unwrap_or_default();
        let Some(stray) = StrayText::in_json(&before, &rest) else { return Ok(()) };
        Err(self.syntax_error(&stray.message(&format!("column {}", self.position.column()))))
    }

    /// Moves the bytes of the next value into `self.value`, without validating them.
    fn buffer_value(&mut self) -> Result<(), JsonReadError> {
        self.value.clear();
        let mut scanner = ArrayScanner::default();

        loop {
            let chunk = self.reader.fill_buf().map_err(JsonReadError::Read)?;
            if chunk.is_empty() {
                return Err(self.syntax_error(TRUNCATED));
            }

            let scanned = scanner.scan(chunk);
            let bytes = scanned.bytes();
            if self.value.len() + bytes > IMPORT_LINE_BYTES_MAX {
                return Err(self.syntax_error(&format!(
                    "a value exceeds the import limit of {IMPORT_LINE_BYTES_MAX} bytes"
                )));
            }

            self.value.extend_from_slice(chunk.get(..bytes).unwrap_or_default());
            self.reader.consume(bytes);
            if scanned.is_complete() {
                return Ok(());
            }
        }
    }

    /// Consumes the comma before the next element, or the closing bracket if there is none.
    fn has_next(&mut self, closing: u8) -> Result<bool, JsonReadError> {
        let is_before_first_element = std::mem::take(&mut self.is_before_first_element);
        if self.peek()? == Some(closing) {
            self.consume_byte(closing);
            return Ok(false);
        }

        if !is_before_first_element {
            self.expect(b',')?;
        }
        Ok(true)
    }

    fn expect(&mut self, expected: u8) -> Result<(), JsonReadError> {
        match self.peek()? {
            Some(byte) if byte == expected => {
                self.last_punctuation = Some(char::from(byte));
                self.consume_byte(byte);
                Ok(())
            }
            Some(_) => {
                self.reject_stray_text()?;
                let expected = char::from(expected);
                let column = self.position.column();
                Err(self.syntax_error(&format!("expected `{expected}` at column {column}")))
            }
            None => Err(self.syntax_error(TRUNCATED)),
        }
    }

    fn consume_byte(&mut self, byte: u8) {
        self.reader.consume(1);
        self.position.advance_byte(byte);
    }

    fn syntax_error(&self, reason: &str) -> JsonReadError {
        JsonReadError::Syntax { line: self.position.line, reason: reason.to_owned() }
    }
}

fn can_start_value(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"\"{[-".contains(&byte)
}
