//! Recognizes keys that were probably altered by the program that exported the rows.

use crate::table::number::is_digits;

const FLOAT_WARNING: &str =
    "had a key that looks like an integer in floating-point notation, which was kept as written";
const MISSING_WARNING: &str =
    "had a key that looks like a placeholder for a missing value, which was kept as written";
const MISSING_VALUES: [&str; 4] = ["null", "nan", "\\n", "#n/a"];

/// Returns a warning if the key looks like an integer that was exported as a float (`42.0`), or
/// like a placeholder for a missing value (`NaN`). An application would not find such an entry
/// under the key that it expects.
pub(crate) fn key_warning(key: &str) -> Option<&'static str> {
    if MISSING_VALUES.iter().any(|missing| key.eq_ignore_ascii_case(missing)) {
        return Some(MISSING_WARNING);
    }

    let number = key.strip_prefix('-').unwrap_or(key);
    let is_float = is_scientific(number) || has_zero_decimals(number);
    is_float.then_some(FLOAT_WARNING)
}

/// Recognizes a number such as `1.2e+15` or `1,2E+15`.
fn is_scientific(number: &str) -> bool {
    let parts = number.split_once("e+").or_else(|| number.split_once("E+"));
    let Some((mantissa, exponent)) = parts else { return false };
    mantissa.splitn(2, ['.', ',']).all(is_digits) && is_digits(exponent)
}

/// Recognizes a number such as `42.0` or `42,00`.
fn has_zero_decimals(number: &str) -> bool {
    let Some((integer, decimals)) = number.split_once(['.', ',']) else { return false };
    is_digits(integer) && matches!(decimals, "0" | "00")
}
