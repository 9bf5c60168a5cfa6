//! Warns about settings that are valid although they contain shell syntax or stray text.

use std::{fmt::Display, path::Path};

use kvstore_text::ShellSyntax;

use super::{
    stray_text::SettingMistake,
    text_values::{SettingText, text_values},
};
use crate::settings::ServerSettings;

/// Returns a warning for each setting with a mistake.
pub(crate) fn mistake_warnings(settings: &ServerSettings) -> Vec<String> {
    let archive = settings.archive.location().ok().flatten();
    let archive_dir = archive.as_ref().and_then(|location| location.directory());
    text_values(settings)
        .iter()
        .filter_map(|setting| setting_warning(setting, archive_dir))
        .collect()
}

/// `archive_dir` is the archive's directory, if the archive is local.
fn setting_warning(setting: &SettingText, archive_dir: Option<&Path>) -> Option<String> {
    let SettingText { name, text, is_secret } = setting;
    if *is_secret {
        let is_file_path = text.contains('/') && Path::new(text).is_file();
        if is_file_path {
            return Some(warning(name, "is the path of a file", "use the file's contents"));
        }
        return secret_warning(name, text);
    }

    match name.as_str() {
        "data_dir" | "backup_dir" => directory_warning(name, text, Path::new(text)),
        "archive" => match archive_dir {
            Some(dir) => directory_warning(name, text, dir),
            None => value_warning(name, text),
        },
        // The list of nodes may span several lines.
        "replica_nodes" => value_warning(name, text.trim()),
        _ => value_warning(name, text),
    }
}

/// Returns a warning if the entire secret looks like a shell expression, such as `$TOKEN`, or if it
/// has surrounding whitespace.
pub(crate) fn secret_warning(name: &str, secret: &str) -> Option<String> {
    if let Some(warning) = stray_text_warning(name, secret) {
        return Some(warning);
    }

    let syntax = ShellSyntax::find_in_secret(secret)?;
    Some(warning(name, syntax, syntax.advice()))
}

/// Returns a warning if any part of the value was probably not meant literally.
pub(crate) fn value_warning(name: &str, value: &str) -> Option<String> {
    if let Some(warning) = stray_text_warning(name, value) {
        return Some(warning);
    }

    let syntax = ShellSyntax::find_untrimmed(value)?;
    Some(warning(name, syntax, syntax.advice()))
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

/// Returns a warning for a directory whose literal name contains shell syntax, such as `~`. The
/// warning shows the absolute path, because a user who tried to remove that directory with
/// `rm -r ~` would delete their home directory instead.
///
/// If the directory did not exist, the path would already have been expanded or rejected.
fn literal_path_warning(name: &str, path: &Path) -> Option<String> {
    let syntax = ShellSyntax::find_in_path(path)?;
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    Some(format!(
        "{name} {syntax}, but a directory with that literal name exists, so the server uses \
         {absolute:?}; if that is a mistake, stop the server, move the directory and correct the \
         setting"
    ))
}

fn stray_text_warning(name: &str, text: &str) -> Option<String> {
    SettingMistake::find(text).map(|stray| warning(name, stray.description, stray.advice))
}

fn warning(name: &str, description: impl Display, advice: &str) -> String {
    format!("{name} {description} and is used as it is; if that is a mistake, {advice}")
}
