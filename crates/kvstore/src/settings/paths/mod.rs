//! Installs the parsers that handle shell syntax in the path arguments of all commands, whether the
//! paths come from flags, variables or the settings file.

mod expansion;

use std::{any::TypeId, path::PathBuf};

use anyhow::Context;
use clap::{
    Arg, Command,
    builder::{PathBufValueParser, TypedValueParser},
};
use kvstore_objects::ArchiveLocation;

use self::expansion::expand;

/// The settings that are stored as strings because they are not always paths.
const STRING_PATHS: [&str; 2] = ["archive", "postgres_sslrootcert"];

/// Makes a command and its subcommands expand `~` and reject other shell syntax in every path and
/// archive location.
pub(crate) fn with_path_expansion(command: Command) -> Command {
    command.mut_subcommands(with_path_expansion).mut_args(with_expanding_parser)
}

fn with_expanding_parser(argument: Arg) -> Arg {
    if has_type::<PathBuf>(&argument) {
        return argument.value_parser(PathBufValueParser::new().try_map(expand));
    }
    if has_type::<ArchiveLocation>(&argument) {
        return argument.value_parser(expand_location);
    }
    if has_type::<String>(&argument) && STRING_PATHS.contains(&argument.get_id().as_str()) {
        return argument.value_parser(expand_text);
    }
    argument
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
        if has_type::<PathBuf>(&argument) {
            argument.value_parser(parser.clone())
        } else {
            argument
        }
    })
}

fn has_type<T: 'static>(argument: &Arg) -> bool {
    argument.get_value_parser().type_id() == TypeId::of::<T>()
}

fn expand_location(text: &str) -> anyhow::Result<ArchiveLocation> {
    Ok(expand_text(text)?.parse()?)
}

fn expand_text(text: &str) -> anyhow::Result<String> {
    // An error would quote the text, so a URL that may contain a password is left unchanged.
    let has_credentials =
        text.split_once("://").is_some_and(|(_scheme, address)| address.contains('@'));
    if has_credentials {
        return Ok(text.to_owned());
    }

    let expanded = expand(text.into())?.into_os_string().into_string();
    expanded.ok().context("HOME is not valid UTF-8; write the full path")
}
