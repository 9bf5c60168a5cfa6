//! Locates the user's cache directory, which stores files that are slow to create and identical in
//! every test run.

use std::path::PathBuf;

/// Returns the cache subdirectory with this name, or `None` if there is no home directory.
#[expect(clippy::disallowed_methods, reason = "a tool reads its own environment")]
pub(crate) fn cache_dir(name: &str) -> Option<PathBuf> {
    let cache_dir = std::env::var_os("XDG_CACHE_HOME")
        .filter(|cache_dir| !cache_dir.is_empty())
        .map(PathBuf::from);
    Some(
        cache_dir
            .or_else(|| Some(std::env::home_dir()?.join(".cache")))?
            .join("kvstore")
            .join(name),
    )
}
