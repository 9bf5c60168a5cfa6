//! Reports shell syntax in settings after they have been parsed. A value is rejected only if it can
//! never be valid. Secrets and names may contain any character, so they only cause a warning.
//!
//! The checks look for three kinds of mistakes:
//!
//! - Shell syntax is text that a shell would have expanded or removed, such as `$PORT` or quotes.
//! - Stray text (`SettingMistake`) is left by an env file, a template or an editor. Examples are a
//!   trailing comment and a placeholder such as `<token>`.
//! - A run-on value is stray text that includes further settings, as in `8000 KVSTORE_TOKEN=abc`.
//!   Those settings may be secret, so a message may quote only the value's own part, here `8000`.

use std::{fmt::Display, path::Path};

use anyhow::{anyhow, bail};
use clap::{
    Args, Command,
    error::{ContextKind, ContextValue},
};
use kvstore_text::ShellSyntax;
use serde_json::Value;

use super::{
    ServerSettings,
    stray_text::{SettingMistake, before_next_setting},
};

/// The value of a setting that is a string or a list of strings.
struct SettingText {
    name: String,
    text: String,
    is_secret: bool,
}

impl SettingText {
    /// Returns a warning if the value is probably a mistake. `archive_dir` is the archive's
    /// directory, if the archive is local.
    fn warning(&self, archive_dir: Option<&Path>) -> Option<String> {
        let Self { name, text, is_secret } = self;
        let directory = match name.as_str() {
            "data_dir" | "backup_dir" => Some(Path::new(text)),
            "archive" => archive_dir,
            _ => None,
        };

        if let Some(path) = directory {
            return directory_warning(name, text, path);
        }

        if *is_secret {
            let is_file_path = text.contains('/') && Path::new(text).is_file();
            if is_file_path {
                return Some(warning(name, "is the path of a file", "use the file's contents"));
            }
            return secret_warning(name, text);
        }

        // The list of nodes may span several lines.
        let checked_text = if name == "replica_nodes" { text.trim() } else { text };
        value_warning(name, checked_text)
    }
}

/// Returns a warning for a setting with the value `text`, which names the directory `path`.
fn directory_warning(name: &str, text: &str, path: &Path) -> Option<String> {
    if path.to_string_lossy().contains("://") {
        return Some(warning(
            name,
            "is a directory name that looks like a URL",
            "use a local path",
        ));
    }
    stray_text_warning(name, text).or_else(|| literal_path_warning(name, path))
}

/// Adds a tip to a usage error if shell syntax may have made the value invalid, as in `--port
/// '$PORT'`.
pub(crate) fn with_shell_syntax_tip(mut error: clap::Error) -> clap::Error {
    if let Some(tip) = shell_syntax_tip(&error) {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }

    run_on_value_error(&error).unwrap_or(error)
}

/// Returns a replacement for a usage error whose value runs on into other settings. The original
/// error would quote those settings, which may be secret.
fn run_on_value_error(error: &clap::Error) -> Option<clap::Error> {
    let ContextValue::String(value) = error.get(ContextKind::InvalidValue)? else { return None };
    let own_part = before_next_setting(value)?;
    let SettingMistake { description, advice } = SettingMistake::find(value)?;
    let flag = error.get(ContextKind::InvalidArg)?;

    let message = format!("the value {own_part:?} for '{flag}' {description}; {advice}\n");
    Some(clap::Error::raw(error.kind(), message))
}

/// Describes the shell syntax in the value of a usage error, unless the error already does.
pub(super) fn shell_syntax_tip(error: &clap::Error) -> Option<String> {
    let ContextValue::String(value) = error.get(ContextKind::InvalidValue)? else { return None };
    if let Some(SettingMistake { description, advice }) = SettingMistake::find(value) {
        return Some(format!("the value {description}; {advice}"));
    }

    let syntax = ShellSyntax::find_untrimmed(value)?;
    let tip = format!("the value {syntax}; {}", syntax.advice());
    (!error.to_string().contains(syntax.advice())).then_some(tip)
}

/// Returns a warning if the entire secret looks like a shell expression, such as `$TOKEN`, or if it
/// has surrounding whitespace.
pub(crate) fn secret_warning(name: &str, secret: &str) -> Option<String> {
    stray_text_warning(name, secret).or_else(|| {
        ShellSyntax::find_in_secret(secret).map(|syntax| warning(name, syntax, syntax.advice()))
    })
}

/// Returns a warning if any part of the value was probably not meant literally.
pub(super) fn value_warning(name: &str, value: &str) -> Option<String> {
    stray_text_warning(name, value).or_else(|| {
        ShellSyntax::find_untrimmed(value).map(|syntax| warning(name, syntax, syntax.advice()))
    })
}

impl ServerSettings {
    pub(super) fn check_shell_syntax(&self) -> anyhow::Result<()> {
        // Check the URL only if it starts with shell syntax, because its password may contain any
        // character.
        let database_url = self.database_url.as_deref();
        let unusable_url = database_url.filter(|url| url.starts_with(['"', '\'', '$', '%', '`']));

        for (name, value) in [
            ("database_url", unusable_url),
            ("database_pooling", Some(&*self.database_pooling)),
            ("postgres_host", self.postgres_host.as_deref()),
            ("postgres_sslmode", self.postgres_sslmode.as_deref()),
            ("replica_nodes", self.replica_nodes.as_deref()),
            ("node_url", self.node_url.as_deref()),
            ("log", Some(&*self.log)),
        ] {
            if let Some(syntax) = value.and_then(ShellSyntax::find) {
                bail!("{name} {syntax}; {}", syntax.advice());
            }
        }
        Ok(())
    }

    /// Adds the probable cause to an error about these settings.
    pub(super) fn explain_stray_text(&self, mut error: anyhow::Error) -> anyhow::Error {
        let settings = self.texts();

        // If a value runs on into other settings, replace the error, which may quote their secrets.
        let run_on = settings.iter().find(|setting| before_next_setting(&setting.text).is_some());
        if let Some(SettingText { name, text, .. }) = run_on
            && let Some(SettingMistake { description, advice }) = SettingMistake::find(text)
        {
            return anyhow!("{name} {description}; {advice}");
        }

        for SettingText { name, text, .. } in &settings {
            if let Some(SettingMistake { description, advice }) = SettingMistake::find(text) {
                error = anyhow!("{error:#}; {name} {description}, so {advice}");
            }
        }
        error
    }

    pub(super) fn shell_syntax_warnings(&self) -> Vec<String> {
        let archive = self.archive_location().ok().flatten();
        let archive_dir = archive.as_ref().and_then(|location| location.directory());
        self.texts().iter().filter_map(|setting| setting.warning(archive_dir)).collect()
    }

    /// Returns the settings whose values are text. The list is derived from the flags, so that a
    /// new setting is checked too.
    fn texts(&self) -> Vec<SettingText> {
        let values = serde_json::to_value(self).unwrap_or_default();
        let flags = Self::augment_args(Command::new("settings"));

        let texts = flags.get_arguments().filter_map(|flag| {
            let name = flag.get_id().to_string();
            let text = if name == "config" {
                // The path of the settings file is not serialized.
                self.config.as_ref()?.display().to_string()
            } else {
                as_text(values.get(&name)?)?
            };

            // A URL is hidden because of its password, but it is checked like any other value.
            let is_secret = flag.is_hide_env_values_set() && !name.ends_with("_url");
            Some(SettingText { name, text, is_secret })
        });
        texts.collect()
    }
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

fn stray_text_warning(name: &str, text: &str) -> Option<String> {
    SettingMistake::find(text).map(|stray| warning(name, stray.description, stray.advice))
}

fn warning(name: &str, description: impl Display, advice: &str) -> String {
    format!("{name} {description} and is used as it is; if that is a mistake, {advice}")
}

/// Returns a warning for a directory whose literal name contains shell syntax, such as `~`. The
/// warning shows the absolute path, because a user who tried to remove that directory with
/// `rm -r ~` would delete their home directory instead.
fn literal_path_warning(name: &str, path: &Path) -> Option<String> {
    let syntax = ShellSyntax::find_in_path(path)?;
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    Some(format!(
        "{name} {syntax}, but a directory with that literal name exists, so the server uses \
         {absolute:?}; if that is a mistake, stop the server, move the directory and correct the \
         setting"
    ))
}
