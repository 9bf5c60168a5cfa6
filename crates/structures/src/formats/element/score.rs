//! The scores of sorted sets: their sort keys, and their text as Redis parses and formats it.

const SIGN_BIT: u64 = 1 << 63;

/// Returns a sort key that orders like the score. Both zeros have the same key.
#[must_use]
pub const fn score_key(score: f64) -> u128 {
    // Adding 0 turns -0 into 0.
    let bits = (score + 0.0).to_bits();

    // Setting the sign bit puts the positive numbers above the negative ones. Inverting the bits of
    // a negative number puts larger magnitudes lower.
    (if bits & SIGN_BIT == 0 { bits | SIGN_BIT } else { !bits }) as u128
}

/// Reverses [`score_key`].
pub(super) const fn score_of_key(sort_key: u128) -> f64 {
    let key = sort_key as u64;
    f64::from_bits(if key & SIGN_BIT == 0 { !key } else { key ^ SIGN_BIT })
}

/// Parses a score. As in Redis, a number that overflows or underflows is invalid.
#[must_use]
pub fn parse_score(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?;
    let score: f64 = text.parse().ok()?;

    let is_out_of_range = (score.is_infinite() || score == 0.0) && has_significant_digit(text);
    (!score.is_nan() && !is_out_of_range).then_some(score)
}

/// Returns whether a number has a digit other than 0 before its exponent.
fn has_significant_digit(number: &str) -> bool {
    let mut mantissa = number.bytes().take_while(|byte| !matches!(byte, b'e' | b'E'));
    mantissa.any(|byte| matches!(byte, b'1'..=b'9'))
}

/// Formats a number as Redis 7.2 does, with the fewest digits that parse back to it.
#[must_use]
pub fn format_double(number: f64) -> String {
    if !number.is_finite() || number == 0.0 {
        return number.to_string().to_lowercase();
    }
    // An integer that fits well into an `i64` is written in full, without an exponent.
    if number.fract() == 0.0 && number.abs() <= (1_u64 << 62) as f64 {
        return (number as i64).to_string();
    }

    // A finite number in scientific notation always has an exponent.
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or_default();
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32;
    let exponent: i32 = exponent.parse().unwrap_or_default();

    // The last digit stands for 10 to this power, which is 2 for 1500 and -2 for 1.25.
    let last_digit_exponent = exponent - digits + 1;

    // These are Redis's thresholds for writing a number without an exponent.
    let is_plain = if last_digit_exponent >= 0 {
        last_digit_exponent < 8
    } else {
        last_digit_exponent > -7 || exponent.abs() < 4
    };
    if is_plain { number.to_string() } else { format!("{mantissa}e{exponent:+}") }
}
