//! Parses numbers in arguments and values as strictly as Redis does.

/// The number of decimal places that `INCRBYFLOAT` keeps.
const DECIMALS: usize = 17;

/// Parses a 64-bit integer in canonical format, without a `+`, leading zeros or whitespace.
pub(crate) fn integer(text: &[u8]) -> Option<i64> {
    let (sign, digits) = match text {
        b"0" => return Some(0),
        [b'-', digits @ ..] => (-1, digits),
        digits => (1, digits),
    };
    if !matches!(digits.first(), Some(b'1'..=b'9')) {
        return None;
    }

    // The sign is applied to each digit, because the magnitude of `i64::MIN` would overflow.
    digits.iter().try_fold(0_i64, |number, digit| {
        let digit = digit.is_ascii_digit().then(|| digit - b'0')?;
        number.checked_mul(10)?.checked_add(sign * i64::from(digit))
    })
}

/// A floating-point operand.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Float {
    binary: f64,
    /// The same value in fixed point, if it fits. Redis computes with a 64-bit mantissa and reports
    /// 0.1 + 0.2 as 0.3, which `f64` arithmetic would not.
    decimal: Option<i128>,
}

impl Float {
    pub(crate) const ZERO: Self = Self { binary: 0.0, decimal: Some(0) };

    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        let binary = text.parse().ok().filter(|number: &f64| !number.is_nan())?;
        Some(Self { binary, decimal: fixed_point(text) })
    }

    pub(crate) const fn is_finite(self) -> bool {
        self.binary.is_finite()
    }

    /// Returns the sum as a string, or `None` if it is not finite.
    pub(crate) fn plus(self, other: Self) -> Option<String> {
        let exact_sum = self.decimal.zip(other.decimal).and_then(|(a, b)| a.checked_add(b));
        let binary_sum = self.binary + other.binary;
        let text = match exact_sum {
            Some(sum) => format_fixed_point(sum),
            None if binary_sum.is_finite() => format!("{binary_sum:.DECIMALS$}"),
            None => return None,
        };

        let text = text.trim_end_matches('0').trim_end_matches('.');
        Some(if text == "-0" { "0" } else { text }.to_owned())
    }
}

fn format_fixed_point(number: i128) -> String {
    let sign = if number < 0 { "-" } else { "" };
    // The padding leaves at least one digit before the decimal point.
    let digits = format!("{:0width$}", number.unsigned_abs(), width = DECIMALS + 1);
    let (whole, fraction) = digits.split_at(digits.len() - DECIMALS);
    format!("{sign}{whole}.{fraction}")
}

/// Returns a decimal number times 10 to the power of `DECIMALS`, if that is an exact `i128`.
fn fixed_point(text: &str) -> Option<i128> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));

    // The digits without their decimal point must be multiplied by 10 to the power of `shift`. A
    // negative shift would lose digits, so the conversion to an unsigned power rejects it.
    let exponent: isize = exponent.parse().ok()?;
    let shift = exponent.checked_add_unsigned(DECIMALS)?.checked_sub_unsigned(fraction.len())?;

    let digits: i128 = format!("{whole}{fraction}").parse().ok()?;
    digits.checked_mul(10_i128.checked_pow(shift.try_into().ok()?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_use_decimal_arithmetic() {
        for (a, b, sum) in [
            ("0.1", "0.2", "0.3"),
            ("5.0e3", "2.0e2", "5200"),
            ("-.5", ".25", "-0.25"),
            ("1", "-1", "0"),
            ("1", "1e-30", "1"),
        ] {
            assert_eq!(
                Float::parse(a.as_bytes())
                    .unwrap()
                    .plus(Float::parse(b.as_bytes()).unwrap())
                    .unwrap(),
                sum,
                "{a} + {b}"
            );
        }
    }
}
