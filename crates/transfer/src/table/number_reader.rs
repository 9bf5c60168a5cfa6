//! Reads the numbers of a CSV file with one decimal separator for the whole file.
//!
//! Unless the separator is configured, it is taken from the first unambiguous number, such as
//! `12,5`. A number such as `1.250` is ambiguous, because the point could also mark thousands. The
//! import therefore first reads ahead to look for an unambiguous number. This pass is called the
//! probe. An ambiguous number determines the separator only if the probe finds no unambiguous one.
//!
//! The caller passes cells to `parse` during the probe, calls `end_probe`, and then parses all
//! cells from the beginning. Once the separator is decided, a number with the other separator is an
//! error. An ambiguous number can only decide in favor of the `default` separator.

use std::cell::{Cell, OnceCell};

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
    decision: OnceCell<Decision>,
    is_probing: Cell<bool>,
    warning: Cell<Option<String>>,
    has_warned: Cell<bool>,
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
        let configured = dialect.decimal.map(|separator| Decision {
            separator,
            reason: format!("--decimal selects a decimal {}", name(separator)),
        });
        Self {
            default: dialect.decimal(delimiter),
            decision: configured.map_or_else(OnceCell::new, OnceCell::from),
            is_probing: Cell::new(true),
            warning: Cell::new(None),
            has_warned: Cell::new(false),
        }
    }

    pub(crate) fn is_decided(&self) -> bool {
        self.decision.get().is_some()
    }

    pub(crate) fn end_probe(&self) {
        self.is_probing.set(false);
    }

    /// Returns a warning once if an ambiguous number may have been misread.
    pub(crate) fn take_warning(&self) -> Option<String> {
        self.warning.take()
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

        let separators = [DecimalSeparator::Point, DecimalSeparator::Comma];
        if let Some(separator) = separators.into_iter().find(|each| cell.contains(each.as_str())) {
            match self.decision.get() {
                Some(decision) => self.check_separator(cell, separator, decision)?,
                None => self.decide_separator(cell, separator)?,
            }
        }
        Ok(Some(number))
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

        // Warn if an ambiguous number is read with an unusual separator. Otherwise, one stray `1.5`
        // in a German file would silently turn `1.250` (meaning 1250) into 1.25.
        let may_be_misread = separator != self.default && is_ambiguous(cell);
        if may_be_misread && !self.has_warned.get() {
            self.has_warned.set(true);
            self.warning.set(Some(format!(
                "{cell} is ambiguous and was read with a decimal {name}, because {reason}; if the \
                 {name} marks thousands, save numbers without it, or else confirm it with --decimal"
            )));
        }
        Ok(())
    }

    /// Adopts the separator of a number for the file. The probe ignores ambiguous numbers.
    fn decide_separator(&self, cell: &str, separator: DecimalSeparator) -> Result<(), String> {
        let name = name(separator);
        if is_ambiguous(cell) {
            if self.is_probing.get() {
                return Ok(());
            }
            if separator != self.default {
                return Err(format!(
                    "{cell} is ambiguous, because the separator could mark thousands or decimals; \
                     save numbers without thousands separators, or set --decimal"
                ));
            }

            self.warning.set(Some(format!(
                "{cell} is ambiguous and was read with a decimal {name}; if the {name} marks \
                 thousands, save numbers without it, or else confirm it with --decimal"
            )));
        }

        let shown = shorten(cell, NUMBER_DISPLAY_CHARS_MAX);
        let reason = format!("the number {shown} has a decimal {name}");
        self.decision.get_or_init(|| Decision { separator, reason });
        Ok(())
    }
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
