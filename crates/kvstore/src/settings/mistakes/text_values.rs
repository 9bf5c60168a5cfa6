//! Lists the values of all settings that are text, so that they can be checked for mistakes.

use clap::{Args, Command};
use serde_json::Value;

use crate::settings::ServerSettings;

/// The value of a setting that is a string or a list of strings.
pub(super) struct SettingText {
    pub(super) name: String,
    pub(super) text: String,
    pub(super) is_secret: bool,
}

/// The list is derived from the flags, so that a new setting is checked too.
pub(super) fn text_values(settings: &ServerSettings) -> Vec<SettingText> {
    let values = serde_json::to_value(settings).unwrap_or_default();
    let flags = ServerSettings::augment_args(Command::new("settings"));

    let mut texts = Vec::new();
    for flag in flags.get_arguments() {
        let name = flag.get_id().to_string();
        let text = if name == "config" {
            // The path of the settings file is not serialized.
            settings.config.as_ref().map(|path| path.display().to_string())
        } else {
            values.get(&name).and_then(as_text)
        };
        let Some(text) = text else { continue };

        // A URL is hidden because of its password, but it is checked like any other value.
        let is_secret = flag.is_hide_env_values_set() && !name.ends_with("_url");
        texts.push(SettingText { name, text, is_secret });
    }
    texts
}

/// Returns a string, or a list of strings joined with commas. Returns `None` for other values.
fn as_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Array(items) => {
            Some(items.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(","))
        }
        _ => None,
    }
}
