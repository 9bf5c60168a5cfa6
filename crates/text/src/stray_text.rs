//! Recognizes text that pasting or editing leaves in a file, and that parsers do not name.

use std::fmt;

/// The cause of a syntax error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StrayText {
    MarkdownFence,
    TrailingComma,
    CommaBeforeBracket,
    Invisible(char),
    WrongQuote(char),
    Comment,
}

impl StrayText {
    /// Explains why a parser stopped between `before` and `rest`.
    #[must_use]
    pub fn at(before: &str, rest: &str) -> Option<Self> {
        let before = before.trim_ascii_end();
        let first = rest.chars().next()?;

        // After a backslash, the cause is an invalid escape sequence.
        if before.ends_with('\\') {
            return None;
        }
        if rest.starts_with("```") || rest.starts_with("~~~") {
            return Some(Self::MarkdownFence);
        }

        // In `dir = //host/share` or `port = ,`, the value itself is unquoted or missing.
        let is_at_toml_value = before.ends_with('=');
        if is_at_toml_value && matches!(first, '/' | ',') {
            return None;
        }
        if rest.starts_with("//") || rest.starts_with("/*") {
            return Some(Self::Comment);
        }

        match first {
            '}' | ']' => before.ends_with(',').then_some(Self::CommaBeforeBracket),
            ',' => {
                // In `"name": ,`, the mistake is the missing value and not the comma.
                let is_at_json_value = before.ends_with(':');
                let ends_line = rest.lines().next()?.trim_end() == ",";
                (ends_line && !is_at_json_value).then_some(Self::TrailingComma)
            }
            '\u{2018}'..='\u{201f}' | '«' | '»' => Some(Self::WrongQuote(first)),
            _ => is_invisible(first).then_some(Self::Invisible(first)),
        }
    }

    /// Like [`Self::at`], but also recognizes syntax that TOML allows and JSON does not.
    #[must_use]
    pub fn in_json(before: &str, rest: &str) -> Option<Self> {
        // After a backslash, the cause is an invalid escape sequence.
        if before.ends_with('\\') {
            return None;
        }

        match rest.chars().next()? {
            '#' => Some(Self::Comment),
            '\'' => Some(Self::WrongQuote('\'')),
            _ => Self::at(before, rest),
        }
    }

    /// Returns a message with the cause and its fix. `place` is a position such as "column 3".
    #[must_use]
    pub fn message(self, place: &str) -> String {
        let advice = match self {
            Self::MarkdownFence => "remove the lines that open and close the code block",
            Self::TrailingComma | Self::CommaBeforeBracket => "remove the comma",
            Self::Invisible(_) | Self::Comment => "remove it",
            Self::WrongQuote(_) => "use straight double quotes",
        };
        format!("found {self} at {place}; {advice}")
    }
}

impl fmt::Display for StrayText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::MarkdownFence => f.write_str("a Markdown code fence"),
            Self::TrailingComma => f.write_str("a trailing comma"),
            Self::CommaBeforeBracket => f.write_str("a trailing comma before the bracket"),
            Self::Invisible('\u{a0}') => f.write_str("a no-break space (U+00A0)"),
            Self::Invisible(other) => {
                write!(f, "an invisible character (U+{:04X})", u32::from(other))
            }
            Self::WrongQuote(quote) => write!(f, "the quotation mark {quote}"),
            Self::Comment => f.write_str("a comment"),
        }
    }
}

/// Rust escapes exactly the characters that have no visible form of their own.
fn is_invisible(character: char) -> bool {
    !character.is_ascii() && character.escape_debug().len() > 1
}
