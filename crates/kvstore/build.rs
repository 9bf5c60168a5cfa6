//! Records the Git commit for `kvstore version`, unless `KVSTORE_COMMIT` provides it.

use std::{env, path::Path, process::Command};

#[expect(clippy::disallowed_methods, reason = "Cargo sets this variable")]
fn main() {
    println!("cargo::rerun-if-env-changed=KVSTORE_COMMIT");
    if let Ok(commit) = env::var("KVSTORE_COMMIT")
        && !commit.is_empty()
    {
        return record(&commit);
    }

    // An unpacked source archive may be inside an unrelated repository.
    if !Path::new("../../.git").exists() {
        return;
    }

    if let Some(commit) = git(&["rev-parse", "--short=8", "HEAD"]) {
        record(&commit);
    }

    // Run again after a checkout, which changes `HEAD`, or a commit, which appends to `logs/HEAD`.
    for name in ["HEAD", "logs/HEAD"] {
        // A missing file would make Cargo run this script for every build.
        let path = git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists());
        if let Some(path) = path {
            println!("cargo::rerun-if-changed={path}");
        }
    }
}

/// `cargo run` passes the variable to the server, so its name must not look like a setting.
fn record(commit: &str) {
    println!("cargo::rustc-env=BUILT_FROM_COMMIT={commit}");
}

/// Returns the output of a Git command, or `None` if the command fails.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
