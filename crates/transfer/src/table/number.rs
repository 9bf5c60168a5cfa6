//! Numbers in cells: decimal signs, the spellings that a spreadsheet keeps, and whether it has only respelled one.

use serde_json::value::RawValue;

/// Digits that every spreadsheet saves as they are.
const PLAIN_DIGITS_MAX: usize = 9;
/// Digits that a spreadsheet computes with.
const EXACT_DIGITS_MAX: usize = 15;
/// The relative error of those.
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

    /// A JSON number as a cell.
    pub(crate) fn write(self, number: &str) -> String {
        number.replace('.', self.as_str())
    }

    /// A cell as a JSON number with the same digits; `None` where it is no number.
    ///
    /// # Errors
    /// Its sign may separate thousands.
    pub(crate) fn read(self, cell: &str) -> Result<Option<String>, String> {
        let cell = cell.trim();
        let cell = cell.strip_prefix('+').unwrap_or(cell);
        if is_ambiguous(cell) && !cell.contains(self.as_str()) {
            return Err(format!(
                "{cell} may have thousands or decimals; save numbers without a sign for thousands, or give --decimal"
            ));
        }
        let number = cell.replace(',', ".");
        let number = match number.split_once('.') {
            Some((sign @ ("" | "-"), decimals)) => format!("{sign}0.{decimals}"),
            _ => number,
        };
        Ok(is_number(&number).then_some(number))
    }
}

/// Whether a text is a number of JSON.
pub(crate) fn is_number(text: &str) -> bool {
    text.starts_with(|character: char| character == '-' || character.is_ascii_digit())
        && serde_json::from_str::<&RawValue>(text)
            .is_ok_and(|number| number.get().len() == text.len())
}

/// Whether a text is an amount, which is to be added up, and not an identifier.
pub(crate) fn is_quantity(text: &str) -> bool {
    is_number(text)
        && !text.contains(['e', 'E'])
        && (text.contains('.') || digits(text) <= EXACT_DIGITS_MAX)
}

/// Whether every spreadsheet saves this number of JSON with the same digits.
pub(crate) fn is_plain(number: &str) -> bool {
    let ends_in_zero = number.contains('.') && number.ends_with('0');
    digits(number) <= PLAIN_DIGITS_MAX
        && number != "-0"
        && !number.contains(['e', 'E'])
        && !ends_in_zero
        && !number.trim_start_matches('-').starts_with("0.0000")
        && !is_ambiguous(number)
}

/// Whether a cell is what a spreadsheet makes of this number of JSON, and not another number that a person entered.
pub(crate) fn is_reformatted(cell: &str, number: &str) -> bool {
    let cell = cell.trim().replace(',', ".");
    if cell == number {
        return true;
    }
    let (true, Ok(saved), Ok(exact)) =
        (is_number(&cell), cell.parse::<f64>(), number.parse::<f64>())
    else {
        return false;
    };
    // Beyond the range of a spreadsheet, a number becomes its largest.
    let [saved, exact] = [saved, exact].map(|number| number.clamp(f64::MIN, f64::MAX));
    let error = (saved - exact).abs();
    let (mantissa, exponent) = cell
        .split_once(['e', 'E'])
        .map_or((&*cell, None), |(mantissa, exponent)| (mantissa, exponent.parse().ok()));
    let decimals = mantissa.split_once('.').map_or(0, |(_, decimals)| decimals.len());
    let is_inexact = decimals > 0 || exponent.is_some() || digits(mantissa) > EXACT_DIGITS_MAX;
    let is_rounded = exponent.is_some() || (decimals > 0 && digits(mantissa) >= PLAIN_DIGITS_MAX);
    let last_digit = 10_f64.powf(exponent.unwrap_or(0.0) - decimals as f64);
    error == 0.0
        || (is_inexact && error <= EXACT_ERROR_MAX * exact.abs())
        || (is_rounded && error < last_digit)
}

/// Whether a cell is a long whole number of which a spreadsheet has kept the first digits alone: `1.23457E+11`.
pub(crate) fn is_rounded_integer(cell: &str) -> bool {
    let Some((mantissa, exponent)) = cell.split_once("E+") else { return false };
    mantissa.split_once(['.', ',']).is_some_and(|(first, rest)| {
        first.len() == 1 && [first, rest, exponent].into_iter().all(is_digits)
    })
}

/// `1,234` or `1.234`.
fn is_ambiguous(cell: &str) -> bool {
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

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|character| character.is_ascii_digit())
}

fn digits(number: &str) -> usize {
    number.bytes().filter(u8::is_ascii_digit).count()
}
