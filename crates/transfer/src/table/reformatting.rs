//! Tells a number that a spreadsheet has merely reformatted from one that a user has edited. An
//! import restores the exported text of the former, and keeps the latter.

use super::number::{EXACT_DIGITS_MAX, PLAIN_DIGITS_MAX, digit_count, is_number};

/// The largest relative error of spreadsheet arithmetic, which keeps 15 significant digits.
const RELATIVE_ERROR_MAX: f64 = 1e-14;

/// Returns whether a spreadsheet could have saved the JSON number `exported` as `cell`.
pub(crate) fn is_reformatted(cell: &str, exported: &str) -> bool {
    let cell = cell.trim().replace(',', ".");
    if cell == exported {
        return true;
    }
    if !is_number(&cell) {
        return false;
    }

    let Some(cell_value) = parse_clamped(&cell) else { return false };
    let Some(exported_value) = parse_clamped(exported) else { return false };
    if cell_value == exported_value {
        return true;
    }

    let notation = Notation::of(&cell);
    let difference = (cell_value - exported_value).abs();

    // Arithmetic turns `0.1234567890123456789` into `0.123456789012346`.
    let arithmetic_error_max = RELATIVE_ERROR_MAX * exported_value.abs();
    if difference <= arithmetic_error_max && !notation.is_exact_integer() {
        return true;
    }

    // Saving only the displayed digits turns `123456789012` into `1.23457E+11`.
    notation.may_be_shortened() && difference < notation.last_digit_unit()
}

/// Parses a number as a spreadsheet does, which clamps numbers that are outside its range.
fn parse_clamped(number: &str) -> Option<f64> {
    let number: f64 = number.parse().ok()?;
    Some(number.clamp(f64::MIN, f64::MAX))
}

/// How a number is written. `1.25E+11` has 3 digits, 2 decimals and the exponent 11.
struct Notation {
    digits: usize,
    decimals: usize,
    exponent: Option<f64>,
}

impl Notation {
    fn of(number: &str) -> Self {
        let (mantissa, exponent) = match number.split_once(['e', 'E']) {
            Some((mantissa, exponent)) => (mantissa, exponent.parse().ok()),
            None => (number, None),
        };
        let decimals = match mantissa.split_once('.') {
            Some((_, decimals)) => decimals.len(),
            None => 0,
        };
        Self { digits: digit_count(mantissa), decimals, exponent }
    }

    /// Returns whether this is an integer that is too short for arithmetic to round.
    const fn is_exact_integer(&self) -> bool {
        self.decimals == 0 && self.exponent.is_none() && self.digits <= EXACT_DIGITS_MAX
    }

    /// Returns whether a spreadsheet may have dropped digits to display this number.
    const fn may_be_shortened(&self) -> bool {
        let is_long_fraction = self.decimals > 0 && self.digits >= PLAIN_DIGITS_MAX;
        self.exponent.is_some() || is_long_fraction
    }

    /// Returns the place value of the last digit, such as 0.01 for `1.25`.
    fn last_digit_unit(&self) -> f64 {
        let power = self.exponent.unwrap_or(0.0) - self.decimals as f64;
        10_f64.powf(power)
    }
}
