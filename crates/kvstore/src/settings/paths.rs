//! Installs the parsers that expand a leading `~` in the path arguments of all commands, and that
//! check directories for [mistakes](super::mistakes). They apply whether a path comes from a flag, a
//! variable or the settings file.

use std::{
    any::TypeId,
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
};

use anyhow::Context;
use clap::{
    Arg, Command,
    builder::{PathBufValueParser, TypedValueParser},
    error::ErrorKind,
};
use kvstore_objects::ArchiveLocation;
use kvstore_storage::BackupDir;

use super::mistakes::check_directory;

/// Makes a command and its subcommands expand `~` in every path, and check every directory.
pub(crate) fn with_path_expansion(command: Command) -> Command {
    command.mut_subcommands(with_path_expansion).mut_args(with_expanding_parser)
}

/// Expands `~` but rejects nothing. A client uses this when it reads the server's settings to find
/// the server's address. The client may run in another directory, where it cannot see that a
/// relative path holds a store.
pub(super) fn with_lenient_path_expansion(command: Command) -> Command {
    let parser = PathBufValueParser::new().map(|path| expand(path.clone()).unwrap_or(path));
    command.mut_args(|argument| {
        if has_type::<PathBuf>(&argument) {
            argument.value_parser(parser.clone())
        } else {
            argument
        }
    })
}

/// Replaces a leading `~` with the home directory. Returns `None` if the path does not start with
/// `~`, or if `HOME` is not an absolute path.
#[expect(clippy::disallowed_methods, reason = "the settings read the environment")]
pub(super) fn expand_tilde(path: &Path) -> Option<PathBuf> {
    let below_home = path.strip_prefix("~").ok()?;
    let home = PathBuf::from(std::env::var_os("HOME")?);
    home.is_absolute().then(|| home.join(below_home))
}

/// Returns whether a directory is a data directory, an archive or a backup, or contains backups.
pub(super) fn holds_store(dir: &Path) -> bool {
    let mut entries = fs::read_dir(dir).into_iter().flatten().flatten();
    dir.join("IDENTITY").exists()
        || kvstore_archive::is_archive(dir)
        || BackupDir::is_backup(dir)
        || entries.any(|entry| BackupDir::is_backup(&entry.path()))
}

fn with_expanding_parser(argument: Arg) -> Arg {
    let is_directory = argument.get_value_names().is_some_and(|names| names == ["DIR"]);
    match argument.get_id().as_str() {
        // These settings are stored as strings, because they are not always paths.
        "archive" if has_type::<String>(&argument) => argument.value_parser(expand_archive),
        "postgres_sslrootcert" => argument.value_parser(expand_text),
        _ if has_type::<ArchiveLocation>(&argument) => argument.value_parser(expand_location),
        _ if !has_type::<PathBuf>(&argument) => argument,
        _ if is_directory => argument.value_parser(DirectoryParser),
        _ => argument.value_parser(PathBufValueParser::new().try_map(expand)),
    }
}

fn has_type<T: 'static>(argument: &Arg) -> bool {
    argument.get_value_parser().type_id() == TypeId::of::<T>()
}

/// A parser whose errors omit the value, unlike clap's own, because a URL may contain a password.
#[derive(Clone)]
struct DirectoryParser;

impl TypedValueParser for DirectoryParser {
    type Value = PathBuf;

    fn parse_ref(
        &self,
        command: &Command,
        argument: Option<&Arg>,
        value: &OsStr,
    ) -> Result<PathBuf, clap::Error> {
        let invalid = |error| clap::Error::raw(ErrorKind::ValueValidation, format!("{error}\n"));
        let name = argument.filter(|argument| !argument.is_positional()).map(Arg::get_id);

        let literal = PathBufValueParser::new().parse_ref(command, argument, value)?;
        let dir = expand(literal).map_err(invalid)?;
        check_directory(name.map_or("the directory", clap::Id::as_str), &dir).map_err(invalid)?;
        Ok(dir)
    }
}

/// Expands a leading `~`, unless a directory with that literal name holds a store. Otherwise, the
/// server would start with an empty store instead.
fn expand(literal: PathBuf) -> anyhow::Result<PathBuf> {
    if !literal.starts_with("~") || holds_store(&literal) {
        return Ok(literal);
    }
    expand_tilde(&literal)
        .context("the path starts with ~, but HOME is not set to a directory; write the full path")
}

fn expand_text(text: &str) -> anyhow::Result<String> {
    let expanded = expand(text.into())?.into_os_string().into_string();
    expanded.ok().context("HOME is not valid UTF-8; write the full path")
}

/// Leaves an invalid location to the caller, because an error here would quote its credentials.
fn expand_archive(text: &str) -> anyhow::Result<String> {
    let text = expand_text(text)?;
    if let Ok(location) = text.parse::<ArchiveLocation>()
        && let Some(dir) = location.directory()
    {
        check_directory("the archive location", dir)?;
    }
    Ok(text)
}

fn expand_location(text: &str) -> anyhow::Result<ArchiveLocation> {
    Ok(expand_archive(text)?.parse()?)
}
