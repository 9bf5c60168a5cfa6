//! The text patterns by which `ShellSyntax` recognizes quotes, variables and user names.

/// Returns whether the text contains `open`, and `close` somewhere after it.
pub(crate) fn has_pair(text: &str, open: &str, close: char) -> bool {
    text.split_once(open).is_some_and(|(_, rest)| rest.contains(close))
}

pub(crate) fn is_enclosed(text: &str, open: &str, close: &str) -> bool {
    text.strip_prefix(open).is_some_and(|rest| rest.ends_with(close))
}

pub(crate) fn is_quoted(text: &str) -> bool {
    is_enclosed(text, "\"", "\"") || is_enclosed(text, "'", "'")
}

const fn is_name_char(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

/// Returns whether the text looks like a variable name. A single letter does not count.
fn is_name(text: &str) -> bool {
    text.len() >= 2
        && text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.chars().all(is_name_char)
}

pub(crate) fn is_user_name(text: &str) -> bool {
    text.chars().all(|character| is_name_char(character) || character == '-')
}

pub(crate) fn is_upper_case_name(text: &str) -> bool {
    is_name(text) && !text.chars().any(|character| character.is_ascii_lowercase())
}

/// Finds `$NAME`. In the middle of a file name, only an upper-case name counts, because names such
/// as `Outer$Inner.class` are common.
pub(crate) fn has_variable(text: &str) -> bool {
    for (before, after) in around_each(text, '$') {
        let name = after.split(|character| !is_name_char(character)).next().unwrap_or_default();
        let starts_path_segment = before.is_empty() || before.ends_with('/');
        if is_upper_case_name(name) || (is_name(name) && starts_path_segment) {
            return true;
        }
    }
    false
}

/// Finds `%NAME%`, but not the percent-encoding in `caf%C3%A9`.
pub(crate) fn has_windows_variable(text: &str) -> bool {
    // The text before the first `%` cannot be a name between two `%`.
    let Some((_, after_first)) = text.split_once('%') else { return false };
    around_each(after_first, '%').any(|(name, after)| {
        let is_percent_encoding = starts_with_two_hex_digits(after);
        is_name(name) && !is_percent_encoding
    })
}

/// Returns the parts before and after each separator. For example, `a$b$c` yields `(a, b)` and
/// `(b, c)`.
fn around_each(text: &str, separator: char) -> impl Iterator<Item = (&str, &str)> {
    text.split(separator).zip(text.split(separator).skip(1))
}

const fn starts_with_two_hex_digits(text: &str) -> bool {
    matches!(text.as_bytes(), [high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit())
}
