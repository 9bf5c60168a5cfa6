//! Escapes CSV cells with apostrophes, so that a spreadsheet neither executes them as formulas (CSV
//! injection) nor converts them to other types.
//!
//! A spreadsheet may split rows at a different separator than the file uses, so formulas are also
//! escaped after every possible separator (OWASP, "CSV Injection").
//!
//! For example, `=a,=b` becomes `'=a,'=b`. The first apostrophe is the *leading* escape, and the
//! second is an *inner* escape. A formula that already has apostrophes gets one more, so removing
//! one apostrophe restores the original text.

use super::{convertible::is_convertible, number::is_digits};

const SEPARATORS: [char; 6] = [',', ';', '\t', '\r', '\n', '|'];
const FORMULA_PREFIXES: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];

/// An escaped cell.
pub(crate) struct EscapedCell {
    pub(crate) text: String,
    /// Whether an apostrophe was added at the start.
    pub(crate) has_leading_escape: bool,
    /// Whether apostrophes were added after separators.
    pub(crate) has_inner_escapes: bool,
}

/// Whether to put an apostrophe at the start of a cell.
#[derive(PartialEq, Eq)]
enum LeadingEscape {
    Add,
    Omit,
}

impl EscapedCell {
    /// Escapes a string, including one that a spreadsheet would convert to another type.
    pub(crate) fn from_text(text: &str) -> Self {
        if needs_leading_escape(text) || is_convertible(text) {
            Self::new(text, LeadingEscape::Add)
        } else {
            Self::new(text, LeadingEscape::Omit)
        }
    }

    /// Escapes JSON, or other content that spreadsheets do not convert.
    pub(crate) fn from_json(text: &str) -> Self {
        if needs_leading_escape(text) {
            Self::new(text, LeadingEscape::Add)
        } else {
            Self::new(text, LeadingEscape::Omit)
        }
    }

    /// Escapes a string and adds the leading apostrophe, unless the string is empty.
    pub(crate) fn with_leading_escape(text: &str) -> Self {
        Self::new(text, LeadingEscape::Add)
    }

    fn new(text: &str, leading_escape: LeadingEscape) -> Self {
        let mut escaped = String::with_capacity(text.len() + 1);
        let has_leading_escape = leading_escape == LeadingEscape::Add && !text.is_empty();
        if has_leading_escape {
            escaped.push('\'');
        }

        let mut has_inner_escapes = false;
        for (index, segment) in text.split_inclusive(SEPARATORS).enumerate() {
            let follows_separator = index > 0;
            if follows_separator && is_formula(segment) {
                escaped.push('\'');
                has_inner_escapes = true;
            }
            escaped.push_str(segment);
        }

        Self { text: escaped, has_leading_escape, has_inner_escapes }
    }
}

/// Removes the leading apostrophe from a cell.
pub(crate) fn strip_leading_escape(cell: &str) -> &str {
    cell.strip_prefix('\'').unwrap_or(cell)
}

/// Removes the apostrophes that were added after separators.
pub(crate) fn strip_inner_escapes(cell: &str) -> String {
    let mut text = String::with_capacity(cell.len());
    for (index, segment) in cell.split_inclusive(SEPARATORS).enumerate() {
        let follows_separator = index > 0;
        let may_be_escaped = follows_separator && is_formula(segment);
        text.push_str(if may_be_escaped { strip_leading_escape(segment) } else { segment });
    }
    text
}

/// Removes all escapes from a cell.
pub(crate) fn unescape(cell: &str) -> String {
    strip_inner_escapes(strip_leading_escape(cell))
}

/// Returns whether a cell could start a formula. Text that starts with an apostrophe is escaped
/// too, because an import would otherwise remove that apostrophe.
fn needs_leading_escape(text: &str) -> bool {
    text.starts_with(['\'', '\t', '\r', '\n'])
        || text.trim_start_matches([' ', '"']).starts_with(FORMULA_PREFIXES)
}

/// Returns whether the segment up to the next separator is a formula, ignoring leading apostrophes.
/// A negative JSON number is not a formula.
fn is_formula(segment: &str) -> bool {
    let text = segment.trim_start_matches('\'').trim_start_matches([' ', '"']);
    // In JSON such as `[1,-2]`, the segment after the comma is `-2]`.
    let without_closers = text.trim_end_matches(SEPARATORS).trim_end_matches([']', '}']);
    text.starts_with(FORMULA_PREFIXES) && !is_negative_number(without_closers)
}

fn is_negative_number(text: &str) -> bool {
    let Some(number) = text.strip_prefix('-') else { return false };
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let unsigned_exponent = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);

    let is_decimal = mantissa.starts_with(|character: char| character.is_ascii_digit())
        && mantissa.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    is_decimal && is_digits(unsigned_exponent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_strings_round_trip_and_contain_no_formula() {
        let characters = ["'", ";", "\n", "=", "-", "1", " ", "\"", "]"];
        let mut texts = vec![String::new()];
        for _ in 0..5 {
            texts = texts
                .iter()
                .flat_map(|text| characters.map(|character| format!("{text}{character}")))
                .collect();
            for text in &texts {
                let cell = EscapedCell::from_text(text).text;
                assert_eq!(&unescape(&cell), text, "{cell:?}");
                for segment in
                    cell.split(SEPARATORS).map(|segment| segment.trim_start_matches([' ', '"']))
                {
                    assert!(
                        !segment.starts_with(FORMULA_PREFIXES)
                            || segment.trim_end_matches(']').parse::<i32>().is_ok(),
                        "{cell:?}"
                    );
                }
            }
        }
    }
}
