//! Escapes CSV cells with apostrophes, so that a spreadsheet neither executes them as formulas (CSV
//! injection) nor converts them to other types.
//!
//! A spreadsheet may split rows at a different separator than the file uses, so formulas are also
//! escaped after every possible separator (OWASP, "CSV Injection").
//!
//! For example, `=a,=b` becomes `'=a,'=b`. The first apostrophe is the *leading* escape, and the
//! second is an *inner* escape. A formula that already has apostrophes gets one more, so removing
//! one apostrophe restores the original text.

use super::parse_boolean;

const SEPARATORS: [char; 6] = [',', ';', '\t', '\r', '\n', '|'];
const FORMULA_PREFIXES: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];
/// The length of the shortest abbreviation of a month.
const MONTH_LETTERS_MIN: usize = 3;
const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];

/// An escaped cell.
pub(crate) struct EscapedCell {
    pub(crate) text: String,
    /// Whether an apostrophe was added at the start.
    pub(crate) has_leading_escape: bool,
    /// Whether apostrophes were added after separators.
    pub(crate) has_inner_escapes: bool,
}

impl EscapedCell {
    /// Escapes JSON, or other content that spreadsheets do not convert.
    pub(crate) fn from_json(text: &str) -> Self {
        Self::new(text, needs_leading_escape(text))
    }

    /// Escapes a string, including one that a spreadsheet would convert to another type.
    pub(crate) fn from_text(text: &str) -> Self {
        Self::new(text, needs_leading_escape(text) || is_convertible(text))
    }

    /// Escapes a string and always adds the leading apostrophe.
    pub(crate) fn with_leading_escape(text: &str) -> Self {
        Self::new(text, true)
    }

    fn new(text: &str, wants_leading_escape: bool) -> Self {
        let mut escaped = String::with_capacity(text.len() + 1);
        let has_leading_escape = wants_leading_escape && !text.is_empty();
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

/// Returns whether a spreadsheet might interpret a string as a number, date, time or boolean, and
/// save it in a different format.
pub(crate) fn is_convertible(text: &str) -> bool {
    if parse_boolean(text).is_some() {
        return true;
    }

    let mut words = text.split(|character: char| !character.is_alphabetic());
    words.all(is_number_or_date_word) && text.contains(|character: char| character.is_ascii_digit())
}

/// Returns whether a run of letters can occur in a number, a date or a time.
fn is_number_or_date_word(word: &str) -> bool {
    // The markers occur in `1e5`, `2026-01-01T10:00` and `9 pm`. Splitting text at digits and
    // punctuation also yields empty words.
    let is_marker =
        ["", "e", "t", "am", "pm"].iter().any(|marker| marker.eq_ignore_ascii_case(word));
    is_marker || is_month(word)
}

/// Returns whether a word is the full or abbreviated name of a month.
fn is_month(word: &str) -> bool {
    word.len() >= MONTH_LETTERS_MIN
        && MONTHS.iter().any(|month| {
            month.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word))
        })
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
    let (digits, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let exponent = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);

    digits.starts_with(|character: char| character.is_ascii_digit())
        && digits.bytes().all(|character| character.is_ascii_digit() || character == b'.')
        && !exponent.is_empty()
        && exponent.bytes().all(|character| character.is_ascii_digit())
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
