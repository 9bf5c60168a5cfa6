//! Finds the programs that `scripts/install-deps.sh` has installed or accepted.

use std::path::PathBuf;

use anyhow::{Context as _, Result};

/// Searches the `PATH`, and then the directories that only root has on it.
///
/// # Errors
/// Returns an error if there is no such program.
#[expect(clippy::disallowed_methods, reason = "a tool reads its own environment")]
pub fn find_program(name: &str) -> Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain(["/usr/sbin", "/sbin"].map(PathBuf::from));
    let found = dirs.map(|dir| dir.join(name)).find(|program| program.is_file());
    found.with_context(|| {
        format!("{name} is not installed; run `make deps-test` or `make deps-system`")
    })
}
