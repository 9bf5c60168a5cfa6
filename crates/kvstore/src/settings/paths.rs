//! Handles shell syntax in the path arguments of all commands, whether they come from flags,
//! variables or the settings file. `~` is expanded, and other syntax is rejected.
//!
//! A path that exists under its literal name is used unchanged, because it may be the data
//! directory of an existing installation. If that path were expanded, the server would start with
//! an empty store. However, if the literal path is an empty directory and the expanded path also
//! exists, the expanded path is used.
//!
//! For example, the literal path `~/data` names a subdirectory of a directory called `~` in the
//! working directory. If that subdirectory does not exist, the path expands to `data` in the home
//! directory. `$HOME/data` is never expanded, and is rejected unless a directory called `$HOME`
//! exists.

use std::{
    any::TypeId,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail};
use clap::{
    Command,
    builder::{PathBufValueParser, TypedValueParser},
};
use kvstore_objects::ArchiveLocation;
use kvstore_text::ShellSyntax;

/// The settings that are stored as strings because they are not always paths.
const STRING_PATHS: [&str; 2] = ["archive", "postgres_sslrootcert"];

/// Makes a command and its subcommands expand `~` and reject other shell syntax in every path and
/// archive location.
pub(crate) fn with_path_expansion(command: Command) -> Command {
    command.mut_subcommands(with_path_expansion).mut_args(|argument| {
        let value_type = argument.get_value_parser().type_id();
        if value_type == TypeId::of::<PathBuf>() {
            argument.value_parser(PathBufValueParser::new().try_map(expand))
        } else if value_type == TypeId::of::<ArchiveLocation>() {
            argument.value_parser(|text: &str| -> anyhow::Result<ArchiveLocation> {
                Ok(expand_text(text)?.parse()?)
            })
        } else if value_type == TypeId::of::<String>()
            && STRING_PATHS.contains(&argument.get_id().as_str())
        {
            argument.value_parser(expand_text)
        } else {
            argument
        }
    })
}

/// Expands `~` but rejects nothing. A client uses this when it reads the server's settings to find
/// the server's address.
///
/// Strict expansion accepts a path that looks like shell syntax only if that path exists. The
/// client may run in another directory, where the server's relative paths do not exist, so strict
/// expansion could reject valid settings.
pub(super) fn with_lenient_path_expansion(command: Command) -> Command {
    let parser = PathBufValueParser::new().map(|path| expand(path.clone()).unwrap_or(path));
    command.mut_args(|argument| {
        let is_path = argument.get_value_parser().type_id() == TypeId::of::<PathBuf>();
        if is_path { argument.value_parser(parser.clone()) } else { argument }
    })
}

fn expand_text(text: &str) -> anyhow::Result<String> {
    // An error here would quote the text, and this text may contain a password.
    if text.split_once("://").is_some_and(|(_, rest)| rest.contains('@')) {
        return Ok(text.to_owned());
    }

    let expanded = expand(text.into())?.into_os_string().into_string();
    expanded.ok().context("HOME is not valid UTF-8; write the full path")
}

fn expand(literal: PathBuf) -> anyhow::Result<PathBuf> {
    if ShellSyntax::find_in_path(&literal).is_none() || is_bucket(&literal) {
        return Ok(literal);
    }

    let expanded = expand_tilde(&literal);

    // Prefer the expanded path if it exists and the literal path is an empty directory. The user
    // has probably moved the data to the home directory and left the empty directory behind.
    let was_moved = is_empty_dir(&literal) && expanded.as_deref().is_some_and(may_exist);
    if may_exist(&literal) && !was_moved {
        return Ok(literal);
    }

    if expanded.is_none() && literal.starts_with("~") {
        bail!("the path starts with ~, but HOME is not set to a directory; write the full path");
    }

    let path = expanded.unwrap_or(literal);
    if let Some(syntax) = ShellSyntax::find_in_path(&missing_part(&path)) {
        bail!("the path {syntax}; {}, or create the path first if it is correct", syntax.advice());
    }
    Ok(path)
}

/// Replaces a leading `~` with the home directory. Returns `None` if the path does not start with
/// `~`, or if `HOME` is not an absolute path.
fn expand_tilde(path: &Path) -> Option<PathBuf> {
    let below_home = path.strip_prefix("~").ok()?;
    let home = PathBuf::from(std::env::var_os("HOME")?);
    home.is_absolute().then(|| home.join(below_home))
}

/// Returns whether the text is an S3 location. Shell syntax in such a location is not rejected
/// here, because only a request to S3 could show whether the location exists under that literal
/// name.
fn is_bucket(path: &Path) -> bool {
    let location = path.to_str().and_then(|text| text.parse::<ArchiveLocation>().ok());
    location.is_some_and(|location| location.directory().is_none())
}

/// Returns the part of the path that does not exist yet, prefixed with `./`. Only this part is
/// checked for shell syntax, because the names of existing directories are evidently correct.
fn missing_part(path: &Path) -> PathBuf {
    let existing = path.ancestors().find(|dir| may_exist(dir));
    let missing = existing.and_then(|dir| path.strip_prefix(dir).ok());
    missing.map_or_else(|| path.to_owned(), |missing| Path::new(".").join(missing))
}

/// Returns `false` only if the path certainly does not exist. After any other error, such as a
/// denied permission, the path counts as existing, because it may contain the store.
fn may_exist(path: &Path) -> bool {
    match fs::symlink_metadata(path) {
        Ok(_) => true,
        Err(error) => !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    }
}

fn is_empty_dir(path: &Path) -> bool {
    fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none())
}
