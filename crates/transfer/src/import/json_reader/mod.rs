//! A pull parser for the outer levels of a JSON document. It buffers one value at a time, up to a
//! size limit, and uses `array.rs` to find the end of each value.

pub(super) mod array;
mod text_position;

use std::io::{self, BufRead};

use serde_json::value::RawValue;

use self::{array::ArrayScanner, text_position::TextPosition};
use super::input::{NOT_UTF_8, UTF_8_BOM};
use crate::json::name_character;
use crate::limits::IMPORT_LINE_BYTES_MAX;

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
}

impl<'r> JsonReader<'r> {
    pub(super) const fn new(reader: &'r mut dyn BufRead) -> Self {
        Self {
            reader,
            value: Vec::new(),
            position: TextPosition::START,
            is_before_first_element: false,
        }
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

    /// Like [`Self::peek`], but also skips the byte order mark that each of several joined files
    /// can start with.
    pub(super) fn peek_document(&mut self) -> Result<Option<u8>, JsonReadError> {
        self.peek()?;

        // The buffer may end inside the byte order mark.
        let buffer = self.reader.fill_buf().map_err(JsonReadError::Read)?;
        let may_be_mark = buffer.iter().zip(UTF_8_BOM).all(|(byte, expected)| byte == expected);
        if buffer.is_empty() || !may_be_mark {
            return self.peek();
        }

        let mut mark = [0; UTF_8_BOM.len()];
        self.reader.read_exact(&mut mark).map_err(JsonReadError::Read)?;
        if mark != UTF_8_BOM {
            return Err(self.syntax_error("expected a value"));
        }
        self.peek()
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
        if !self.peek()?.is_some_and(can_start_value) {
            return Err(self.unexpected("a value"));
        }

        self.buffer_value()?;

        let start = self.position;
        let Some(text) = self.position.advance(&self.value) else {
            return Err(self.syntax_error(NOT_UTF_8));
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
        if self.peek()?.is_some() { Err(self.unexpected("the end of the input")) } else { Ok(()) }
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
        if self.peek()? != Some(expected) {
            return Err(self.unexpected(&format!("`{}`", char::from(expected))));
        }
        self.consume_byte(expected);
        Ok(())
    }

    /// Returns the error for the next character, which is not the `expected` one.
    fn unexpected(&mut self, expected: &str) -> JsonReadError {
        let rest = match self.reader.fill_buf() {
            Ok(rest) => rest,
            Err(error) => return JsonReadError::Read(error),
        };

        let column = self.position.column();
        let reason = match rest.utf8_chunks().next().map(|chunk| chunk.valid().chars().next()) {
            Some(Some(found)) => {
                format!("expected {expected} at column {column}, found {}", name_character(found))
            }
            Some(None) => NOT_UTF_8.to_owned(),
            None => TRUNCATED.to_owned(),
        };
        self.syntax_error(&reason)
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
