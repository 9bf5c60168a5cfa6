//! Reports shell syntax in settings after they have been parsed. A value is rejected only if it can
//! never be valid. Secrets and names may contain any character, so they only cause a warning.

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
    stray_text::{SettingMistake, first_setting},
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

        match directory {
            Some(path) if path.to_string_lossy().contains("://") => {
                Some(warning(name, "is a directory name that looks like a URL", "use a local path"))
            }
            Some(path) => {
                stray_text_warning(name, text).or_else(|| literal_path_warning(name, path))
            }
            None if *is_secret && text.contains('/') && Path::new(text).is_file() => {
                Some(warning(name, "is the path of a file", "use the file's contents"))
            }
            None if *is_secret => secret_warning(name, text),
            // The list of nodes may span several lines.
            None if name == "replica_nodes" => value_warning(name, text.trim()),
            None => value_warning(name, text),
        }
    }
}

/// Adds a tip to a usage error if shell syntax may have made the value invalid, as in `--port
/// '$PORT'`.
pub(crate) fn with_shell_syntax_tip(mut error: clap::Error) -> clap::Error {
    if let Some(tip) = shell_syntax_tip(&error) {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }

    if let Some(ContextValue::String(value)) = error.get(ContextKind::InvalidValue)
        && let Some(first) = first_setting(value)
        && let Some(stray) = SettingMistake::find(value)
        && let Some(flag) = error.get(ContextKind::InvalidArg)
    {
        // Replace the error, because it would quote the other settings.
        let SettingMistake { description, advice } = stray;
        let message = format!("the value {first:?} for '{flag}' {description}; {advice}\n");
        return clap::Error::raw(error.kind(), message);
    }
    error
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
        for SettingText { name, text, .. } in self.texts() {
            let Some(SettingMistake { description, advice }) = SettingMistake::find(&text) else {
                continue;
            };
            if first_setting(&text).is_some() {
                // Replace the error, because it may quote the other settings.
                return anyhow!("{name} {description}; {advice}");
            }
            error = anyhow!("{error:#}; {name} {description}, so {advice}");
        }
        error
    }

    pub(super) fn shell_syntax_warnings(&self) -> Vec<String> {
        let archive = self.archive_location().ok().flatten();
        let archive_dir = archive.as_ref().and_then(|location| location.directory());
        self.texts().iter().filter_map(|setting| setting.warning(archive_dir)).collect()
    }

    /// Derives the list from the flags, so that a new setting is checked too.
    fn texts(&self) -> Vec<SettingText> {
        let values = serde_json::to_value(self).unwrap_or_default();
        let flags = Self::augment_args(Command::new("settings"));

        let texts = flags.get_arguments().filter_map(|flag| {
            let name = flag.get_id().to_string();
            let text = match values.get(&name) {
                None if name == "config" => self.config.as_ref()?.display().to_string(),
                Some(Value::Array(items)) => {
                    items.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(",")
                }
                value => value?.as_str()?.to_owned(),
            };
            let is_secret = flag.is_hide_env_values_set() && !name.ends_with("_url");
            Some(SettingText { name, text, is_secret })
        });
        texts.collect()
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
