//! Determines the source of each effective setting. It checks the same layers as
//! `SettingsArgs::resolve`, in order of precedence.

use std::{fmt, path::PathBuf};

use clap::{Arg, Args, Command, parser::ValueSource};
use figment::value::Dict;
use serde_json::Value;

use super::{ServerSettings, SettingsArgs, file, paths::with_path_expansion};

/// The placeholder that is shown instead of a secret.
const HIDDEN: &str = "(hidden)";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SettingOrigin {
    Flag(String),
    Environment(String),
    File(PathBuf),
    Default,
}

impl SettingOrigin {
    /// Returns the kind of source and the name of the flag, variable or file.
    pub(crate) fn parts(&self) -> (&'static str, Option<String>) {
        match self {
            Self::Flag(name) => ("flag", Some(name.clone())),
            Self::Environment(name) => ("environment", Some(name.clone())),
            Self::File(path) => ("file", Some(path.display().to_string())),
            Self::Default => ("default", None),
        }
    }
}

impl fmt::Display for SettingOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.parts() {
            (kind, None) => f.write_str(kind),
            (kind, Some(name)) => write!(f, "{kind} {name}"),
        }
    }
}

/// A setting with its effective value, if any, and the source of that value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EffectiveSetting {
    pub(crate) name: String,
    pub(crate) value: Option<String>,
    pub(crate) origin: SettingOrigin,
}

/// Returns all settings in the order of the flags, with secrets hidden.
///
/// # Errors
/// Returns an error if the settings cannot be serialized, which is a bug, or if the settings file
/// can no longer be read.
pub(crate) fn explain(
    args: &SettingsArgs,
    settings: &ServerSettings,
) -> anyhow::Result<Vec<EffectiveSetting>> {
    let values = serde_json::to_value(settings)?;
    let file_settings = match args.file() {
        Some(path) => file::read(path, with_path_expansion)?,
        None => Dict::new(),
    };

    let flags = ServerSettings::augment_args(Command::new("settings"));
    let mut explained = Vec::new();
    for argument in flags.get_arguments().filter(|argument| !argument.is_hide_set()) {
        let name = argument.get_id().as_str();
        let value = effective_value(name, args, settings, &values);
        explained.push(EffectiveSetting {
            name: name.to_owned(),
            value: value.map(|value| without_secrets(argument, value)),
            origin: origin_of(argument, args, &file_settings),
        });
    }
    Ok(explained)
}

/// Returns the text of a setting, if it is set. `values` is the serialized form of `settings`.
fn effective_value(
    name: &str,
    args: &SettingsArgs,
    settings: &ServerSettings,
    values: &Value,
) -> Option<String> {
    match name {
        // The path of the settings file is not serialized.
        "config" => args.file().map(|path| path.display().to_string()),
        // Show the whole address, even if only a port was given.
        "redis_listen" => settings.redis_address().map(|address| address.to_string()),
        name => values.get(name).and_then(display_value),
    }
}

fn origin_of(argument: &Arg, args: &SettingsArgs, file_settings: &Dict) -> SettingOrigin {
    let name = argument.get_id().as_str();
    match args.explicit_source(name) {
        Some(ValueSource::CommandLine) => {
            SettingOrigin::Flag(format!("--{}", argument.get_long().unwrap_or(name)))
        }
        Some(ValueSource::EnvVariable) => {
            let variable = argument.get_env().unwrap_or_default();
            SettingOrigin::Environment(variable.to_string_lossy().into_owned())
        }
        _ => match args.file() {
            Some(path) if file_settings.contains_key(name) => SettingOrigin::File(path.to_owned()),
            _ => SettingOrigin::Default,
        },
    }
}

/// Hides the parts of a setting's value that are secret.
fn without_secrets(argument: &Arg, value: String) -> String {
    if argument.get_id() == "redis_url" {
        without_password(&value)
    } else if argument.is_hide_env_values_set() {
        HIDDEN.to_owned()
    } else if value.contains("://") {
        without_password(&value)
    } else {
        value
    }
}

/// Hides the password in a URL.
fn without_password(url: &str) -> String {
    let Some((scheme, after_scheme)) = url.split_once("://") else { return HIDDEN.to_owned() };
    if !after_scheme.contains('@') {
        return url.to_owned();
    }

    let authority_end = after_scheme.find(['/', '?', '#']).unwrap_or(after_scheme.len());
    let (authority, path) = after_scheme.split_at(authority_end);
    let Some((credentials, host)) = authority.rsplit_once('@') else {
        // The `@` may follow a password with an unescaped `/`, `?` or `#`, so hide everything.
        return HIDDEN.to_owned();
    };

    let user = credentials.split_once(':').map_or(credentials, |(user, _password)| user);
    format!("{scheme}://{user}:{HIDDEN}@{host}{path}")
}

/// Formats a value as it would be written on the command line, or in the settings file if only that
/// can express it.
fn display_value(value: &Value) -> Option<String> {
    match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        Value::Array(items) if items.is_empty() => None,
        Value::Array(items) => {
            let texts: Vec<_> = items.iter().filter_map(display_value).collect();
            let has_comma = texts.iter().any(|text| text.contains(','));
            Some(if has_comma { value.to_string() } else { texts.join(",") })
        }
        other => Some(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_password_is_shown() {
        for (url, expected) in [
            ("redis://127.0.0.1:6379/1", "redis://127.0.0.1:6379/1"),
            ("redis://:secret@host", "redis://:(hidden)@host"),
            ("redis://user:se:cr@et@host:1/2", "redis://user:(hidden)@host:1/2"),
            ("redis://:se/cret@host", "(hidden)"),
            ("secret", "(hidden)"),
        ] {
            assert_eq!(without_password(url), expected, "input: {url}");
        }
    }
}
