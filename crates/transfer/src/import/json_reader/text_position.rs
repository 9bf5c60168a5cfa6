//! Tracks the line and column in a JSON input, so that a syntax error can name its position.

use kvstore_types::json_error;

use crate::json;

#[derive(Clone, Copy)]
pub(super) struct TextPosition {
    /// The number of the current line, starting at 1.
    pub(super) line: u64,
    /// The number of characters that have been consumed in that line.
    characters_before: usize,
}

impl TextPosition {
    pub(super) const START: Self = Self { line: 1, characters_before: 0 };

    /// Returns the column of the next character, starting at 1.
    pub(super) const fn column(self) -> usize {
        self.characters_before + 1
    }

    /// Moves past one ASCII character.
    pub(super) const fn advance_byte(&mut self, byte: u8) {
        if byte == b'\n' {
            self.line += 1;
            self.characters_before = 0;
        } else {
            self.characters_before += 1;
        }
    }

    /// Moves past `bytes` and returns them as text. If they are not UTF-8, only the line advances.
    pub(super) fn advance<'a>(&mut self, bytes: &'a [u8]) -> Option<&'a str> {
        self.line += memchr::memchr_iter(b'\n', bytes).count() as u64;

        let text = str::from_utf8(bytes).ok()?;
        match text.rsplit_once('\n') {
            Some((_, last_line)) => self.characters_before = last_line.chars().count(),
            None => self.characters_before += text.chars().count(),
        }
        Some(text)
    }

    /// Returns the line of an error in a value that starts at this position.
    pub(super) fn line_of(self, error: &serde_json::Error) -> u64 {
        self.line + error.line().saturating_sub(1) as u64
    }

    /// Describes an error in a value that starts at this position, and names its column.
    pub(super) fn describe(self, value: &str, error: &serde_json::Error) -> String {
        let explanation =
            json::explain_syntax_error(value, error, |before| self.column_of(error, before));
        if let Some(explanation) = explanation {
            return explanation;
        }

        let before = String::from_utf8_lossy(text_before_error(value, error));
        format!("{} at {}", json_error(error), self.column_of(error, &before))
    }

    /// Formats the column of an error. `before` is the part of the value that precedes the error on
    /// its line.
    fn column_of(self, error: &serde_json::Error, before: &str) -> String {
        let is_on_later_line = error.line() > 1;
        let first_column = if is_on_later_line { 1 } else { self.column() };
        format!("column {}", first_column + before.chars().count())
    }
}

/// Returns the part of an error's line that precedes the error. serde_json counts lines and columns
/// from 1, and its columns are bytes.
fn text_before_error<'a>(value: &'a str, error: &serde_json::Error) -> &'a [u8] {
    let line = value.split('\n').nth(error.line().saturating_sub(1)).unwrap_or_default();
    line.as_bytes().get(..error.column().saturating_sub(1)).unwrap_or_default()
}
