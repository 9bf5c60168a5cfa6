//! Names the entries of a directory in a message, because `ls` may not show them.

use std::{ffi::OsString, fs, io, path::Path};

use crate::limits::NAMES_SHOWN_MAX;

/// Names the first few entries of `dir` that are not `ignored`. Returns `None` if there are none,
/// or if the directory does not exist.
pub fn describe_entries(dir: &Path, ignored: &[&str]) -> io::Result<Option<String>> {
    let files = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        files => files?,
    };

    let mut names: Vec<_> = files.map(|file| Ok(file?.file_name())).collect::<io::Result<_>>()?;
    names.retain(|name| !ignored.iter().any(|ignored| name == ignored));
    Ok(quote_names(names))
}

/// Lists the first few names in quotes, such as `"a", "b" and 3 more`. Returns `None` for an
/// empty list.
pub(crate) fn quote_names(mut names: Vec<OsString>) -> Option<String> {
    if names.is_empty() {
        return None;
    }

    names.sort_unstable();
    let quoted: Vec<_> = names
        .iter()
        .take(NAMES_SHOWN_MAX)
        .map(|name| format!("{:?}", name.to_string_lossy()))
        .collect();
    let shown = quoted.join(", ");

    Some(match names.len() - quoted.len() {
        0 => shown,
        more => format!("{shown} and {more} more"),
    })
}
