//! Formats counts and shortens long strings for use in messages.

/// Formats a number with the singular or plural form of a noun.
pub fn counted(number: u64, one: &str, many: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { many })
}

/// Formats a number of entries.
pub fn entries(number: u64) -> String {
    counted(number, "entry", "entries")
}

/// Truncates a string to `chars_max` characters and appends an ellipsis if anything was removed.
pub fn shorten(text: &str, chars_max: usize) -> String {
    match text.char_indices().nth(chars_max) {
        None => text.to_owned(),
        Some((end, _)) => format!("{}…", text.get(..end).unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_string_ends_with_an_ellipsis() {
        assert_eq!(shorten("éab", 2), "éa…");
        assert_eq!(shorten("éa", 2), "éa");
    }
}
