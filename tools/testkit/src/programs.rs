//! Finds the programs that `scripts/install-deps.sh` has installed or accepted.

use std::{path::PathBuf, process::Command};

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
    found.with_context(|| format!("{name} is not installed; run `make {}`", make_target(name)))
}

/// Returns a command that runs an installed program.
///
/// # Panics
/// Panics if there is no such program, with the Make target that installs it.
#[must_use]
#[track_caller]
pub fn program(name: &str) -> Command {
    Command::new(find_program(name).expect("the test needs a program"))
}

/// Returns the Make target that installs a program, or says how to install it.
fn make_target(program: &str) -> &'static str {
    match program {
        "cc" | "curl" | "git" | "initdb" | "openssl" | "pgbouncer" | "postgres" | "psql"
        | "python3" | "redis-benchmark" | "redis-cli" | "redis-server" | "setpriv" => "deps-test",
        "soffice" => "test-spreadsheet",
        _ => "deps-system",
    }
}
