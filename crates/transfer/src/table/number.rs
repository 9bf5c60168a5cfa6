//! Classifies the numbers in CSV cells: which decimal separator they use, and whether a spreadsheet
//! saves them unchanged.

use serde_json::value::RawValue;

/// The number of digits that every spreadsheet saves unchanged.
pub(super) const PLAIN_DIGITS_MAX: usize = 9;
/// The precision of spreadsheet arithmetic, in significant digits.
pub(super) const EXACT_DIGITS_MAX: usize = 15;

/// The decimal separator of the numbers in a CSV file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DecimalSeparator {
    Point,
    Comma,
}

impl DecimalSeparator {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Point => ".",
            Self::Comma => ",",
        }
    }

    /// Formats a JSON number as a cell.
    pub(crate) fn format_number(self, number: &str) -> String {
        number.replace('.', self.as_str())
    }
}

/// Returns whether a string is a valid JSON number.
pub(crate) fn is_number(text: &str) -> bool {
    // The parser allows trailing whitespace, so check that the number is the whole text.
    text.starts_with(|character: char| character == '-' || character.is_ascii_digit())
        && serde_json::from_str::<&RawValue>(text)
            .is_ok_and(|number| number.get().len() == text.len())
}

/// Returns whether a string looks like a quantity that users may calculate with, rather than a
/// numeric identifier.
pub(crate) fn is_quantity(text: &str) -> bool {
    if !is_number(text) || text.contains(['e', 'E']) {
        return false;
    }

    // An integer that is too long for spreadsheet arithmetic is taken to be an identifier.
    text.contains('.') || digit_count(text) <= EXACT_DIGITS_MAX
}

/// Returns whether every spreadsheet saves this JSON number with the same digits.
pub(crate) fn survives_spreadsheet(number: &str) -> bool {
    let may_be_rounded = digit_count(number) > PLAIN_DIGITS_MAX;
    if may_be_rounded || is_ambiguous(number) {
        return false;
    }

    // A spreadsheet may save `1.50` as `1.5`, and `-0` as `0`.
    let has_trailing_zero = number.contains('.') && number.ends_with('0');
    if has_trailing_zero || number == "-0" {
        return false;
    }

    // A spreadsheet may save `1e3` as `1000`, and `0.00001` as `1E-05`.
    let has_exponent = number.contains(['e', 'E']);
    let is_tiny = number.trim_start_matches('-').starts_with("0.0000");
    !has_exponent && !is_tiny
}

/// Returns whether a cell is a long integer that a spreadsheet has rounded to scientific notation,
/// such as `1.23457E+11`.
pub(crate) fn is_rounded_integer(cell: &str) -> bool {
    let Some((mantissa, exponent)) = cell.split_once("E+") else { return false };
    let Some((integer_part, decimals)) = mantissa.split_once(['.', ',']) else { return false };

    let is_single_digit = integer_part.len() == 1 && is_digits(integer_part);
    is_single_digit && is_digits(decimals) && is_digits(exponent)
}

/// Returns whether the separator could mark either thousands or decimals, as in `1,234` or `1.234`.
pub(super) fn is_ambiguous(cell: &str) -> bool {
    let unsigned = cell.strip_prefix('-').unwrap_or(cell);
    let Some((before, after)) = unsigned.split_once(['.', ',']) else { return false };

    let may_be_leading_group = is_digits(before) && before.len() <= 3 && !before.starts_with('0');
    let may_be_thousands_group = is_digits(after) && after.len() == 3;
    may_be_leading_group && may_be_thousands_group
}

pub(crate) fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|character| character.is_ascii_digit())
}

pub(super) fn digit_count(number: &str) -> usize {
    number.bytes().filter(u8::is_ascii_digit).count()
}
