//! Guards: apostrophes that keep a spreadsheet from running a text as a formula (CSV injection), or from converting it.
//!
//! A reader may split rows at another separator than the table's, so a formula is looked for after each of them (OWASP, "CSV Injection").

use super::boolean;

const SEPARATORS: [char; 6] = [',', ';', '\t', '\r', '\n', '|'];
const FORMULA_SIGNS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];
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

/// A cell with its guards.
pub(crate) struct GuardedCell {
    pub(crate) text: String,
    /// An apostrophe was put before it.
    pub(crate) has_first: bool,
    /// Apostrophes were put behind separators.
    pub(crate) has_inner: bool,
}

impl GuardedCell {
    /// JSON, or anything else that no spreadsheet converts.
    pub(crate) fn of_json(text: &str) -> Self {
        Self::new(text, needs_first(text))
    }

    /// A text.
    pub(crate) fn of_text(text: &str) -> Self {
        Self::new(text, needs_first(text) || is_convertible(text))
    }

    /// A text that gets the first apostrophe in any case.
    pub(crate) fn of_literal(text: &str) -> Self {
        Self::new(text, true)
    }

    fn new(text: &str, has_first: bool) -> Self {
        let mut guarded = String::with_capacity(text.len() + 1);
        let mut has_inner = false;
        for (at, piece) in text.split_inclusive(SEPARATORS).enumerate() {
            if if at == 0 { has_first } else { is_formula(piece) } {
                guarded.push('\'');
                has_inner |= at > 0;
            }
            guarded.push_str(piece);
        }
        Self { has_first: has_first && !text.is_empty(), text: guarded, has_inner }
    }
}

/// A cell without the apostrophe before it.
pub(crate) fn without_first(cell: &str) -> &str {
    cell.strip_prefix('\'').unwrap_or(cell)
}

/// A cell without the apostrophes that were put behind its separators.
pub(crate) fn without_inner(cell: &str) -> String {
    let pieces = cell.split_inclusive(SEPARATORS).enumerate();
    pieces
        .map(|(at, piece)| if at > 0 && is_formula(piece) { without_first(piece) } else { piece })
        .collect()
}

/// A cell without any guard.
pub(crate) fn unguarded(cell: &str) -> String {
    without_inner(without_first(cell))
}

/// Whether a spreadsheet may take a text for a number, a date, a time or a boolean, and save it in another spelling.
pub(crate) fn is_convertible(text: &str) -> bool {
    let is_of_date = |word: &str| {
        let begins = |month: &str| {
            month.get(..word.len()).is_some_and(|first| first.eq_ignore_ascii_case(word))
        };
        ["", "e", "t", "am", "pm"].iter().any(|part| part.eq_ignore_ascii_case(word))
            || (word.len() >= 3 && MONTHS.into_iter().any(begins))
    };
    boolean(text).is_some()
        || (text.split(|sign: char| !sign.is_alphabetic()).all(is_of_date)
            && text.contains(|sign: char| sign.is_ascii_digit()))
}

fn needs_first(text: &str) -> bool {
    text.starts_with(['\'', '\t', '\r', '\n'])
        || text.trim_start_matches([' ', '"']).starts_with(FORMULA_SIGNS)
}

/// Whether a piece up to the next separator is a formula, or would be one without its apostrophes. A negative number in JSON is none.
fn is_formula(piece: &str) -> bool {
    let text = piece.trim_start_matches('\'').trim_start_matches([' ', '"']);
    text.starts_with(FORMULA_SIGNS)
        && !is_negative_number(text.trim_end_matches(SEPARATORS).trim_end_matches([']', '}']))
}

fn is_negative_number(text: &str) -> bool {
    let Some(number) = text.strip_prefix('-') else { return false };
    let (digits, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let exponent = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
    digits.starts_with(|sign: char| sign.is_ascii_digit())
        && digits.bytes().all(|sign| sign.is_ascii_digit() || sign == b'.')
        && !exponent.is_empty()
        && exponent.bytes().all(|sign| sign.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_short_text_comes_back_and_no_piece_of_it_is_a_formula() {
        let signs = ["'", ";", "\n", "=", "-", "1", " ", "\"", "]"];
        let mut texts = vec![String::new()];
        for _ in 0..5 {
            texts =
                texts.iter().flat_map(|text| signs.map(|sign| format!("{text}{sign}"))).collect();
            for text in &texts {
                let cell = GuardedCell::of_text(text).text;
                assert_eq!(&unguarded(&cell), text, "{cell:?}");
                for piece in
                    cell.split(SEPARATORS).map(|piece| piece.trim_start_matches([' ', '"']))
                {
                    assert!(
                        !piece.starts_with(FORMULA_SIGNS)
                            || piece.trim_end_matches(']').parse::<i32>().is_ok(),
                        "{cell:?}"
                    );
                }
            }
        }
    }
}
