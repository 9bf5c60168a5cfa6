//! Helpers that find and read the crates and files of the workspace.

use std::path::{Path, PathBuf};

use figment::{
    Figment,
    providers::{Format, Toml},
};
use serde_json::Value;

pub(super) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().expect("the workspace root")
}

pub(super) fn read(path: &Path) -> String {
    std::fs::read_to_string(path)
        .map_err(|error| format!("{}: {error}", path.display()))
        .expect("a readable file")
}

fn manifest(path: &Path) -> Value {
    Figment::from(Toml::file(path).search(false))
        .extract()
        .map_err(|error| format!("{}: {error}", path.display()))
        .expect("a manifest")
}

/// Returns the directory and manifest of every crate.
pub(super) fn crates() -> Vec<(PathBuf, Value)> {
    let entries = ["crates", "tools"]
        .into_iter()
        .flat_map(|parent| std::fs::read_dir(root().join(parent)).expect("a directory of crates"));
    entries
        .map(|entry| entry.expect("an entry").path())
        .map(|dir| (dir.clone(), manifest(&dir.join("Cargo.toml"))))
        .collect()
}

/// Returns all Rust files under a directory.
pub(super) fn rust_files(dir: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(dir) else { return Vec::new() };
    let paths = entries.map(|entry| entry.expect("an entry").path());
    let files = paths.flat_map(|path| if path.is_dir() { rust_files(&path) } else { vec![path] });
    files.filter(|path| path.extension().is_some_and(|extension| extension == "rs")).collect()
}

#[track_caller]
pub(super) fn assert_no_violations(violations: Vec<String>, rule: &str) {
    assert!(violations.is_empty(), "{rule}:\n  {}", violations.join("\n  "));
}
