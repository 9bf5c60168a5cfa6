//! The user's cache, for what is slow to make and the same in every run.

use std::path::PathBuf;

/// The folder of this name there. None without a home directory.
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
