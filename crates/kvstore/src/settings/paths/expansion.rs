//! Expands a leading `~` in a path, and rejects other shell syntax, such as `$HOME`.
//!
//! A path that exists under its literal name is used unchanged, because it may be the data
//! directory of an existing installation. For example, an earlier start with `~/data` may have
//! created a directory called `~`. If that path were expanded, the server would start with an empty
//! store.

use std::{
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use anyhow::bail;
use kvstore_objects::ArchiveLocation;
use kvstore_text::ShellSyntax;

pub(super) fn expand(literal: PathBuf) -> anyhow::Result<PathBuf> {
    if ShellSyntax::find_in_path(&literal).is_none() || is_bucket(&literal) {
        return Ok(literal);
    }

    let expanded = expand_tilde(&literal);
    if may_exist(&literal) && !was_moved(&literal, expanded.as_deref()) {
        return Ok(literal);
    }

    let path = match expanded {
        Some(expanded) => expanded,
        None if literal.starts_with("~") => {
            bail!("the path starts with ~, but HOME is not set to a directory; write the full path")
        }
        None => literal,
    };

    if let Some(syntax) = ShellSyntax::find_in_path(&missing_part(&path)) {
        bail!("the path {syntax}; {}, or create the path first if it is correct", syntax.advice());
    }
    Ok(path)
}

/// Returns whether the text is an S3 location. Shell syntax in such a location is not rejected
/// here, because only a request to S3 could show whether the location exists under that literal
/// name.
fn is_bucket(path: &Path) -> bool {
    let location = path.to_str().and_then(|text| text.parse::<ArchiveLocation>().ok());
    location.is_some_and(|location| location.directory().is_none())
}

/// Replaces a leading `~` with the home directory. Returns `None` if the path does not start with
/// `~`, or if `HOME` is not an absolute path.
#[expect(clippy::disallowed_methods, reason = "the settings read the environment")]
fn expand_tilde(path: &Path) -> Option<PathBuf> {
    let below_home = path.strip_prefix("~").ok()?;
    let home = PathBuf::from(std::env::var_os("HOME")?);
    home.is_absolute().then(|| home.join(below_home))
}

/// Returns whether the user seems to have moved the data from the literal path to the expanded one,
/// and left an empty directory behind.
fn was_moved(literal: &Path, expanded: Option<&Path>) -> bool {
    is_empty_dir(literal) && expanded.is_some_and(may_exist)
}

/// Returns the part of the path that does not exist yet, prefixed with `./`. Only this part is
/// checked for shell syntax, because the names of existing directories are evidently correct.
fn missing_part(path: &Path) -> PathBuf {
    let Some(existing) = path.ancestors().find(|dir| may_exist(dir)) else {
        return path.to_owned();
    };
    match path.strip_prefix(existing) {
        Ok(missing) => Path::new(".").join(missing),
        Err(_) => path.to_owned(),
    }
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
