//! Recognizes text that an env file, a template or an editor left in a setting. Such a value can
//! still be valid, so it only causes a warning.

/// Text that was probably not meant to be part of a value. The description never includes the
/// value, which may be a secret.
#[derive(Debug, Clone, Copy)]
pub(super) struct SettingMistake {
    /// Completes a sentence about the setting.
    pub(super) description: &'static str,
    pub(super) advice: &'static str,
}

impl SettingMistake {
    pub(super) fn find(text: &str) -> Option<Self> {
        let (description, advice) = if first_setting(text).is_some() {
            (
                "runs on into another line or setting",
                "put each setting on its own line, and save env files with LF line endings",
            )
        } else if text.starts_with("# ") || text.contains(" #") || text.contains("\t#") {
            ("contains a comment", "move the comment to its own line")
        } else if text.contains(['\u{feff}', '\u{200b}', '\u{a0}']) {
            ("contains an invisible character", "type the value again")
        } else if text.starts_with(['“', '‘', '„']) {
            ("starts with a typographic quote", "remove the quotes")
        } else if is_placeholder(text) {
            ("contains a placeholder", "replace the placeholder with the value")
        } else {
            return None;
        };
        Some(Self { description, advice })
    }
}

/// Returns the start of a value that runs on into other settings, as the first value in an env file
/// with CR line endings does. The rest may contain secrets.
pub(super) fn first_setting(text: &str) -> Option<&str> {
    for (at, separator) in text.trim_end().match_indices(['\r', '\n', ' ', '\t']) {
        let rest = text.get(at + 1..)?;
        let is_lone_carriage_return = separator == "\r" && !rest.starts_with('\n');
        if is_lone_carriage_return || starts_with_assignment(rest) {
            return text.get(..at);
        }
    }
    None
}

/// Returns whether the text starts like `KVSTORE_TOKEN=`.
fn starts_with_assignment(text: &str) -> bool {
    text.split_once('=').is_some_and(|(name, _)| {
        name.contains('_') && name.chars().all(|c| matches!(c, 'A'..='Z' | '0'..='9' | '_'))
    })
}

fn is_placeholder(text: &str) -> bool {
    text.split_once("{{").is_some_and(|(_, rest)| rest.contains("}}"))
        || (text.starts_with('<') && text.ends_with('>'))
        || ["null", "undefined"].contains(&text)
}
