//! Recognizes text that an env file, a template or an editor left in a setting. Such a value can
//! still be valid, so it only causes a warning.

/// Text that was probably not meant to be part of a value. The description never includes the
/// value, which may be a secret.
#[derive(Debug, Clone, Copy)]
pub(super) struct SettingMistake {
    /// Completes a sentence about the setting.
    pub(super) description: &'static str,
    pub(crate) advice: &'static str,
}

impl SettingMistake {
    pub(crate) fn find(text: &str) -> Option<Self> {
        let (description, advice) = if before_next_setting(text).is_some() {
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

/// If a value runs on into other settings, returns the part before them. The remainder may contain
/// secrets. For example, an env file with CR line endings can produce `8000\rKVSTORE_TOKEN=abc`.
pub(crate) fn before_next_setting(text: &str) -> Option<&str> {
    for (offset, separator) in text.trim_end().match_indices(['\r', '\n', ' ', '\t']) {
        let after = text.get(offset + separator.len()..)?;
        let is_lone_carriage_return = separator == "\r" && !after.starts_with('\n');
        if is_lone_carriage_return || starts_with_assignment(after) {
            return text.get(..offset);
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
    let has_template_variable = text.split_once("{{").is_some_and(|(_, rest)| rest.contains("}}"));
    let is_in_angle_brackets = text.starts_with('<') && text.ends_with('>');
    let is_missing_value = ["null", "undefined"].contains(&text);
    has_template_variable || is_in_angle_brackets || is_missing_value
}
