//! `JsonReader`: a pull parser for the outer levels of JSON. It holds one value at a time, of bounded length (`array.rs` finds its end).

use std::io::{self, BufRead};

use serde_json::value::RawValue;

use super::array::{ArrayScanner, ScanResult};
use crate::{limits::IMPORT_LINE_BYTES_MAX, text_encoding::strip_bom};

#[derive(Debug, thiserror::Error)]
pub(super) enum JsonError {
    #[error("the input can't be read: {0}")]
    Read(io::Error),
    #[error("line {line}: {reason}")]
    Syntax { line: u64, reason: String },
}

pub(super) struct JsonReader<'r> {
    reader: &'r mut dyn BufRead,
    value: Vec<u8>,
    line: u64,
    /// An object or array was just opened: no comma comes before its first part.
    is_first: bool,
}

impl<'r> JsonReader<'r> {
    pub(super) fn new(reader: &'r mut dyn BufRead) -> Result<Self, JsonError> {
        let beginning = reader.fill_buf().map_err(JsonError::Read)?;
        let bom_len = beginning.len() - strip_bom(beginning).len();
        reader.consume(bom_len);
        Ok(Self { reader, value: Vec::new(), line: 1, is_first: false })
    }

    /// The line that was reached.
    pub(super) const fn line(&self) -> u64 {
        self.line
    }

    /// The next byte that is no white space; `None` at the end.
    pub(super) fn peek(&mut self) -> Result<Option<u8>, JsonError> {
        loop {
            match self.reader.fill_buf().map_err(JsonError::Read)?.first().copied() {
                Some(byte) if byte.is_ascii_whitespace() => {
                    self.line += u64::from(byte == b'\n');
                    self.reader.consume(1);
                }
                next => return Ok(next),
            }
        }
    }

    /// Goes into an object or an array.
    pub(super) fn open(&mut self, bracket: u8) -> Result<(), JsonError> {
        self.is_first = true;
        self.expect(bracket)
    }

    /// The name of an object's next member, whose value is to be read then; `None` at its end.
    pub(super) fn next_field(&mut self) -> Result<Option<String>, JsonError> {
        if !self.has_next(b'}')? {
            return Ok(None);
        }
        let name = serde_json::from_str(self.value()?)
            .map_err(|_| self.syntax_error("the name of a member is expected"))?;
        self.expect(b':')?;
        Ok(Some(name))
    }

    /// The next element of an array; `None` at its end.
    pub(super) fn next_element(&mut self) -> Result<Option<&str>, JsonError> {
        if self.has_next(b']')? { self.value().map(Some) } else { Ok(None) }
    }

    /// The next value, which is valid JSON.
    pub(super) fn value(&mut self) -> Result<&str, JsonError> {
        if matches!(self.peek()?, Some(b',' | b']' | b'}')) {
            return Err(self.syntax_error("a value is expected"));
        }
        self.value.clear();
        let mut scanner = ArrayScanner::default();
        loop {
            let chunk = self.reader.fill_buf().map_err(JsonError::Read)?;
            if chunk.is_empty() {
                return Err(self.syntax_error(TRUNCATED));
            }
            let found = scanner.scan(chunk);
            let (ScanResult::Incomplete(bytes) | ScanResult::Item(bytes) | ScanResult::End(bytes)) =
                found;
            if self.value.len() + bytes > IMPORT_LINE_BYTES_MAX {
                return Err(self.syntax_error(&format!("a value is longer than {IMPORT_LINE_BYTES_MAX} bytes, more than an import takes")));
            }
            self.value.extend_from_slice(chunk.get(..bytes).unwrap_or_default());
            self.reader.consume(bytes);
            if !matches!(found, ScanResult::Incomplete(_)) {
                break;
            }
        }
        let first_line = self.line;
        self.line += memchr::memchr_iter(b'\n', &self.value).count() as u64;
        let text = str::from_utf8(&self.value)
            .map_err(|_| self.syntax_error("it is not UTF-8; save the file as UTF-8"))?;
        serde_json::from_str::<&RawValue>(text).map(RawValue::get).map_err(|error| {
            JsonError::Syntax {
                line: first_line + error.line().saturating_sub(1) as u64,
                reason: error.to_string().split(" at line ").next().unwrap_or_default().to_owned(),
            }
        })
    }

    /// Refuses anything that follows.
    pub(super) fn end(&mut self) -> Result<(), JsonError> {
        if self.peek()?.is_some() {
            Err(self.syntax_error("more follows after its end"))
        } else {
            Ok(())
        }
    }

    fn has_next(&mut self, closing: u8) -> Result<bool, JsonError> {
        let is_first = std::mem::take(&mut self.is_first);
        if self.peek()? == Some(closing) {
            self.reader.consume(1);
            return Ok(false);
        }
        if !is_first {
            self.expect(b',')?;
        }
        Ok(true)
    }

    fn expect(&mut self, expected: u8) -> Result<(), JsonError> {
        match self.peek()? {
            Some(byte) if byte == expected => {
                self.reader.consume(1);
                Ok(())
            }
            Some(_) => Err(self.syntax_error(&format!("`{}` is expected", char::from(expected)))),
            None => Err(self.syntax_error(TRUNCATED)),
        }
    }

    fn syntax_error(&self, reason: &str) -> JsonError {
        JsonError::Syntax { line: self.line, reason: reason.to_owned() }
    }
}

const TRUNCATED: &str = "unexpected EOF: the input may be cut off";
