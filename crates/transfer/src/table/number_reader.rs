//! Reads the numbers of a CSV import, with one decimal separator for the whole file.
//!
//! Unless `--decimal` sets the separator, it is taken from the first unambiguous number, such as
//! `12,5`. A number such as `1.250` is ambiguous, because the point could also mark thousands.
//!
//! The import therefore reads the file twice. In the first pass, the *probe*, it passes cells to
//! `parse` until the separator is decided. It then calls `end_probe` and parses all cells.

use std::cell::RefCell;

use kvstore_text::shorten;

use super::{
    CsvDialect,
    number::{DecimalSeparator, is_ambiguous, is_number},
};

/// The maximum number of characters of a number that a message shows.
const NUMBER_DISPLAY_CHARS_MAX: usize = 30;

pub(crate) struct NumberReader {
    /// The configured separator, or the usual one for the file's delimiter.
    pub(crate) default: DecimalSeparator,
    state: RefCell<SeparatorState>,
}

enum SeparatorState {
    /// The probe is looking for an unambiguous number, and ignores ambiguous ones.
    Probing,
    /// The probe has found no unambiguous number, so an ambiguous one is an error.
    Undecided,
    /// A number with the other separator is an error.
    Decided(Decision),
}

/// The decimal separator of a file.
struct Decision {
    separator: DecimalSeparator,
    /// A clause that explains the choice.
    reason: String,
}

impl NumberReader {
    /// Creates a reader that ignores ambiguous numbers until [`Self::end_probe`] is called.
    pub(crate) fn new(dialect: CsvDialect, delimiter: u8) -> Self {
        let state = match dialect.decimal {
            Some(separator) => {
                let reason = format!("--decimal selects a decimal {}", name(separator));
                SeparatorState::Decided(Decision { separator, reason })
            }
            None => SeparatorState::Probing,
        };
        Self { default: dialect.decimal(delimiter), state: RefCell::new(state) }
    }

    pub(crate) fn is_decided(&self) -> bool {
        matches!(*self.state.borrow(), SeparatorState::Decided(_))
    }

    pub(crate) fn end_probe(&self) {
        if !self.is_decided() {
            self.state.replace(SeparatorState::Undecided);
        }
    }

    /// Converts a cell to a JSON number with the same digits. Returns `None` if the cell is not a
    /// number.
    ///
    /// # Errors
    /// Returns a message if the number does not use the file's decimal separator.
    pub(crate) fn parse(&self, cell: &str) -> Result<Option<String>, String> {
        let cell = cell.trim();
        let cell = cell.strip_prefix('+').unwrap_or(cell);
        let number = with_leading_zero(cell.replace(',', "."));
        if !is_number(&number) {
            return Ok(None);
        }

        if cell.contains('.') {
            self.accept_separator(cell, DecimalSeparator::Point)?;
        } else if cell.contains(',') {
            self.accept_separator(cell, DecimalSeparator::Comma)?;
        }
        Ok(Some(number))
    }

    /// Checks the separator of a number against that of the file, or adopts it for the file.
    fn accept_separator(&self, cell: &str, separator: DecimalSeparator) -> Result<(), String> {
        let mut state = self.state.borrow_mut();
        match &*state {
            SeparatorState::Decided(decision) => self.check_separator(cell, separator, decision)?,
            SeparatorState::Probing => {
                if !is_ambiguous(cell) {
                    *state = SeparatorState::decided_by(cell, separator);
                }
            }
            SeparatorState::Undecided => {
                if is_ambiguous(cell) {
                    return Err(ambiguous(cell));
                }
                *state = SeparatorState::decided_by(cell, separator);
            }
        }
        Ok(())
    }

    /// Checks that a number uses the separator of the file.
    fn check_separator(
        &self,
        cell: &str,
        separator: DecimalSeparator,
        decision: &Decision,
    ) -> Result<(), String> {
        let name = name(separator);
        let reason = &decision.reason;
        if separator != decision.separator {
            return Err(format!(
                "{} contains a {name}, but {reason}; save all numbers with the same decimal \
                 separator and without thousands separators",
                shorten(cell, NUMBER_DISPLAY_CHARS_MAX)
            ));
        }

        // Otherwise, one stray `1.5` in a German file would turn `1.250` (meaning 1250) into 1.25.
        if separator != self.default && is_ambiguous(cell) {
            return Err(ambiguous(cell));
        }
        Ok(())
    }
}

impl SeparatorState {
    fn decided_by(cell: &str, separator: DecimalSeparator) -> Self {
        let number = shorten(cell, NUMBER_DISPLAY_CHARS_MAX);
        let reason = format!("the number {number} has a decimal {}", name(separator));
        Self::Decided(Decision { separator, reason })
    }
}

fn ambiguous(cell: &str) -> String {
    format!(
        "{cell} is ambiguous, because the separator could mark thousands or decimals; save numbers \
         without thousands separators, or set --decimal"
    )
}

/// Turns `.5` into `0.5` and `-.5` into `-0.5`, because JSON requires a digit before the point.
fn with_leading_zero(number: String) -> String {
    match number.split_once('.') {
        Some((sign @ ("" | "-"), decimals)) => format!("{sign}0.{decimals}"),
        _ => number,
    }
}

const fn name(separator: DecimalSeparator) -> &'static str {
    match separator {
        DecimalSeparator::Point => "point",
        DecimalSeparator::Comma => "comma",
    }
}
