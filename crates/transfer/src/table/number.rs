//! Handles numbers in CSV cells: decimal separators, the formats that spreadsheets preserve, and
//! detection of numbers that a spreadsheet has only reformatted.

use serde_json::value::RawValue;

/// The number of digits that every spreadsheet saves unchanged.
const PLAIN_DIGITS_MAX: usize = 9;
/// The precision of spreadsheet arithmetic, in significant digits.
const EXACT_DIGITS_MAX: usize = 15;
/// The relative error at that precision.
const EXACT_ERROR_MAX: f64 = 1e-14;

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
    text.contains('.') || digits(text) <= EXACT_DIGITS_MAX
}

/// Returns whether every spreadsheet saves this JSON number with the same digits.
pub(crate) fn survives_spreadsheet(number: &str) -> bool {
    let may_be_rounded = digits(number) > PLAIN_DIGITS_MAX;
    let has_trailing_zero = number.contains('.') && number.ends_with('0');
    let may_be_simplified = number == "-0" || has_trailing_zero;
    // A spreadsheet may save `1e3` as `1000` or `0.00001` as `1E-05`.
    let is_tiny = number.trim_start_matches('-').starts_with("0.0000");
    let may_change_notation = number.contains(['e', 'E']) || is_tiny;

    !(may_be_rounded || may_be_simplified || may_change_notation || is_ambiguous(number))
}

/// Returns whether a cell is a spreadsheet's reformatting of this JSON number, rather than a
/// different number that a user entered.
pub(crate) fn is_reformatted(cell: &str, number: &str) -> bool {
    let cell = cell.trim().replace(',', ".");
    if cell == number {
        return true;
    }
    if !is_number(&cell) {
        return false;
    }

    let Some(saved) = parse_clamped(&cell) else { return false };
    let Some(exact) = parse_clamped(number) else { return false };
    saved == exact || is_rounding_of(&cell, saved, exact)
}

/// Returns whether a spreadsheet could have produced `cell`, whose value is `saved`, by rounding
/// the different number `exact`.
fn is_rounding_of(cell: &str, saved: f64, exact: f64) -> bool {
    let error = (saved - exact).abs();
    let (mantissa, exponent) = match cell.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, exponent.parse::<f64>().ok()),
        None => (cell, None),
    };
    let decimals = mantissa.split_once('.').map_or(0, |(_, decimals)| decimals.len());

    // Arithmetic keeps about 15 digits. A shorter integer is exact, so any change to it is an edit.
    let is_inexact = decimals > 0 || exponent.is_some() || digits(mantissa) > EXACT_DIGITS_MAX;
    if is_inexact && error <= EXACT_ERROR_MAX * exact.abs() {
        return true;
    }

    // A spreadsheet may also save only the digits that it displays, such as `1.23457E+11` for
    // `123456789012`. The cell is then off by less than one unit of its last digit.
    let may_be_shortened =
        exponent.is_some() || (decimals > 0 && digits(mantissa) >= PLAIN_DIGITS_MAX);
    let last_digit_place_value = 10_f64.powf(exponent.unwrap_or(0.0) - decimals as f64);
    may_be_shortened && error < last_digit_place_value
}

/// Returns whether a cell is a long integer that a spreadsheet has rounded to scientific notation,
/// such as `1.23457E+11`.
pub(crate) fn is_rounded_integer(cell: &str) -> bool {
    let Some((mantissa, exponent)) = cell.split_once("E+") else { return false };
    mantissa.split_once(['.', ',']).is_some_and(|(integer_part, decimals)| {
        integer_part.len() == 1 && [integer_part, decimals, exponent].into_iter().all(is_digits)
    })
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

/// Parses a number as a spreadsheet does, which clamps numbers that are outside its range.
fn parse_clamped(number: &str) -> Option<f64> {
    let number: f64 = number.parse().ok()?;
    Some(number.clamp(f64::MIN, f64::MAX))
}

fn digits(number: &str) -> usize {
    number.bytes().filter(u8::is_ascii_digit).count()
}
