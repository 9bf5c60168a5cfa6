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
    text.starts_with(|character: char| character == '-' || character.is_ascii_digit())
        && serde_json::from_str::<&RawValue>(text)
            .is_ok_and(|number| number.get().len() == text.len())
}

/// Returns whether a string looks like a quantity that users may calculate with, rather than a
/// numeric identifier.
pub(crate) fn is_quantity(text: &str) -> bool {
    is_number(text)
        && !text.contains(['e', 'E'])
        && (text.contains('.') || digits(text) <= EXACT_DIGITS_MAX)
}

/// Returns whether every spreadsheet saves this JSON number with the same digits.
pub(crate) fn survives_spreadsheet(number: &str) -> bool {
    let ends_in_zero = number.contains('.') && number.ends_with('0');
    digits(number) <= PLAIN_DIGITS_MAX
        && number != "-0"
        && !number.contains(['e', 'E'])
        && !ends_in_zero
        && !number.trim_start_matches('-').starts_with("0.0000")
        && !is_ambiguous(number)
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
    let error = (saved - exact).abs();

    let (mantissa, exponent) = match cell.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, exponent.parse::<f64>().ok()),
        None => (cell.as_str(), None),
    };
    let decimals = mantissa.split_once('.').map_or(0, |(_, decimals)| decimals.len());
    let is_inexact = decimals > 0 || exponent.is_some() || digits(mantissa) > EXACT_DIGITS_MAX;
    let is_rounded = exponent.is_some() || (decimals > 0 && digits(mantissa) >= PLAIN_DIGITS_MAX);
    let last_digit_place_value = 10_f64.powf(exponent.unwrap_or(0.0) - decimals as f64);

    error == 0.0
        || (is_inexact && error <= EXACT_ERROR_MAX * exact.abs())
        || (is_rounded && error < last_digit_place_value)
}

/// Returns whether a cell is a long integer that a spreadsheet has rounded to scientific notation,
/// such as `1.23457E+11`.
pub(crate) fn is_rounded_integer(cell: &str) -> bool {
    let Some((mantissa, exponent)) = cell.split_once("E+") else { return false };
    mantissa.split_once(['.', ',']).is_some_and(|(first, rest)| {
        first.len() == 1 && [first, rest, exponent].into_iter().all(is_digits)
    })
}

/// Returns whether the separator could mark either thousands or decimals, as in `1,234` or `1.234`.
pub(super) fn is_ambiguous(cell: &str) -> bool {
    let Some((integer_part, rest)) = cell.strip_prefix('-').unwrap_or(cell).split_once(['.', ','])
    else {
        return false;
    };

    is_digits(integer_part)
        && integer_part.len() <= 3
        && !integer_part.starts_with('0')
        && is_digits(rest)
        && rest.len() == 3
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
