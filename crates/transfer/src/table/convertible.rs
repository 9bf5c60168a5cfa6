//! Recognizes text that a spreadsheet may convert to another type, such as `12%` or `Jan 5`. An
//! export escapes such text, and an import rejects it if it is not escaped.

use super::parse_boolean;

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
