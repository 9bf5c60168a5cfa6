//! Recognizes shell syntax in a setting. Settings files, systemd units, `docker run --env-file` and
//! Kubernetes manifests pass most of this syntax to the program unchanged.

use std::{fmt, path::Path};

use crate::shell_patterns::{
    has_pair, has_variable, has_windows_variable, is_enclosed, is_quoted, is_upper_case_name,
    is_user_name,
};

/// Syntax that a shell would have expanded or removed. Its `Display` output completes a sentence
/// about a setting, as in "is enclosed in quotes". The output never includes the setting's value,
/// which may be a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShellSyntax {
    /// `~` or `~/path`.
    Home,
    /// `~user` or `~user/path`.
    UserHome,
    /// `$NAME` or `${NAME}`.
    Variable,
    /// `%NAME%`.
    WindowsVariable,
    /// `$(command)` or a command in backticks.
    Substitution,
    /// Single or double quotes around the whole text.
    Quotes,
    /// Whitespace at either end, such as the carriage return from an env file with CRLF line ends.
    Whitespace,
}

impl ShellSyntax {
    /// Finds quotes, variables and command substitutions in a value.
    #[must_use]
    pub fn find(text: &str) -> Option<Self> {
        if is_quoted(text.trim()) {
            Some(Self::Quotes)
        } else if has_pair(text, "$(", ')') || has_pair(text, "`", '`') {
            Some(Self::Substitution)
        } else if has_pair(text, "${", '}') || has_variable(text) {
            Some(Self::Variable)
        } else if has_windows_variable(text) {
            Some(Self::WindowsVariable)
        } else {
            None
        }
    }

    /// Like [`Self::find`], but also finds surrounding whitespace.
    #[must_use]
    pub fn find_untrimmed(text: &str) -> Option<Self> {
        Self::find(text).or_else(|| Self::find_whitespace(text))
    }

    /// Like [`Self::find_untrimmed`], but also finds a leading tilde.
    #[must_use]
    pub fn find_in_path(path: &Path) -> Option<Self> {
        let text = path.to_string_lossy();
        let user_after_tilde = text.strip_prefix('~').and_then(|rest| rest.split('/').next());
        match user_after_tilde {
            Some("") => Some(Self::Home),
            Some(name) if is_user_name(name) => Some(Self::UserHome),
            _ => Self::find_untrimmed(&text),
        }
    }

    /// Finds syntax only if it spans the whole text, because a secret may contain any character.
    #[must_use]
    pub fn find_in_secret(text: &str) -> Option<Self> {
        let delimiters = [("${", "}"), ("$(", ")"), ("`", "`"), ("%", "%")];
        let spans_whole_text = is_quoted(text)
            || text.strip_prefix('$').is_some_and(is_upper_case_name)
            || delimiters.iter().any(|(open, close)| is_enclosed(text, open, close));
        if spans_whole_text {
            return Self::find(text);
        }
        Self::find_whitespace(text)
    }

    fn find_whitespace(text: &str) -> Option<Self> {
        if text.trim() == text { None } else { Some(Self::Whitespace) }
    }

    /// Returns how to correct the text.
    #[must_use]
    pub const fn advice(self) -> &'static str {
        match self {
            Self::Home | Self::UserHome => "write the full path",
            Self::Variable | Self::WindowsVariable => "replace the variable with its value",
            Self::Substitution => "replace the command with its output",
            Self::Quotes => "remove the quotes, which `docker run --env-file` keeps",
            Self::Whitespace => "remove it, and save env files with LF line endings",
        }
    }
}

impl fmt::Display for ShellSyntax {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Home => "starts with an unexpanded ~",
            Self::UserHome => "starts with an unexpanded ~USER",
            Self::Variable => "contains an unexpanded shell variable",
            Self::WindowsVariable => "contains an unexpanded Windows variable",
            Self::Substitution => "contains an unexpanded $(...) or `...`",
            Self::Quotes => "is enclosed in quotes",
            Self::Whitespace => "starts or ends with whitespace or a line break",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{ShellSyntax::*, *};

    #[test]
    fn shell_syntax_is_found_in_paths() {
        for (syntax, paths) in [
            (Some(Home), &["~", "~/data"][..]),
            (Some(UserHome), &["~ada", "~www-data/data"]),
            (Some(Variable), &["$HOME/data", "/srv/$app", "data-$ENV", "${a}", "${DIR:-/srv}/a"]),
            (Some(WindowsVariable), &["%APPDATA%\\kv", "%AppData%/kv", "a-%DATE%"]),
            (Some(Substitution), &["$(pwd)/data", "backup-`date`"]),
            (Some(Quotes), &["\"/srv\"", "'/srv'", "\"/srv\"\r"]),
            (Some(Whitespace), &["/srv\r", " /srv"]),
            (None, &["", "-", "./~/data", "a~", "~$book.xlsx", "/mnt/c$/a", "Outer$Inner.class"]),
            (None, &["caf%C3%A9t%C3%A9", "50%-60%", "$5", "it's", "\"", "my data", "é$é%é%é"]),
        ] {
            for path in paths {
                assert_eq!(ShellSyntax::find_in_path(Path::new(path)), syntax, "{path:?}");
            }
        }
    }

    #[test]
    fn secret_may_contain_shell_characters() {
        for secret in ["pa$$WORD", "$2b$12$ABC", "a${b}", "$ecret", "~", "a%BC%", "'a", "a`b`"] {
            assert_eq!(ShellSyntax::find_in_secret(secret), None, "{secret}");
        }
        for secret in ["$TOKEN", "${TOKEN}", "$(cat token)", "%TOKEN%", "\"abc\"", "abc\n"] {
            assert!(ShellSyntax::find_in_secret(secret).is_some(), "{secret}");
        }
    }
}
