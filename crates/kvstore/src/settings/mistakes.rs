//! Refuses values that are clearly mistakes. Settings files, systemd units, `docker run --env-file`
//! and Kubernetes manifests pass quotes and unexpanded variables to the program unchanged.
//!
//! No error quotes the value, which may be or contain a secret.

use std::{fs, path::Path, sync::LazyLock};

use anyhow::{bail, ensure};
use regex_lite::Regex;

use super::paths::{expand_tilde, holds_store};

/// Text that a shell or a template should have replaced. A name after `$` must not mix upper and
/// lower case with digits inside it, because a random password can start with `$`.
#[expect(clippy::unwrap_used, reason = "the pattern is a constant")]
static PLACEHOLDER: LazyLock<Regex> = LazyLock::new(|| {
    let forms = [
        r"\$\{.*\}",
        r"\$\(.*\)",
        r"\$env:\w+",
        r"\$[A-Z_][A-Z_\d]*\b",
        r"\B\$[a-z_][a-z_\d]*\b",
        r"\B\$[A-Za-z_]+\d?\b",
        r"%[A-Za-z_]([A-Za-z_]\w*)?%",
        r"\{\{.*\}\}",
        r"<.*>",
        r"`.*`",
        r"^(null|undefined)$",
    ];
    Regex::new(&forms.join("|")).unwrap()
});

const QUOTES: [(char, char); 4] = [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')];

/// Checks a secret value. It may contain any character, so only the value as a whole can be a
/// mistake.
pub(crate) fn check_secret(name: &str, secret: &str) -> anyhow::Result<()> {
    check_edges(name, secret)?;

    let is_placeholder = PLACEHOLDER.find(secret).is_some_and(|found| found.len() == secret.len());
    ensure!(!is_placeholder, "{name} is a placeholder; write the value itself");

    let path = expand_tilde(Path::new(secret)).unwrap_or_else(|| secret.into());
    let is_file = secret.contains('/') && fs::metadata(path).is_ok_and(|file| !file.is_dir());
    ensure!(!is_file, "{name} is the path of a file; use the contents of that file instead");
    Ok(())
}

/// Checks a directory. One that holds a store is always accepted, so that its data stays reachable.
pub(super) fn check_directory(name: &str, dir: &Path) -> anyhow::Result<()> {
    let checked = check_directory_name(name, &dir.to_string_lossy());
    if checked.is_err() && holds_store(dir) { Ok(()) } else { checked }
}

/// Checks a value in which no part can be a placeholder, such as a host name.
pub(crate) fn check_literal(name: &str, text: &str) -> anyhow::Result<()> {
    check_edges(name, text)?;
    ensure!(!PLACEHOLDER.is_match(text), "{name} contains a placeholder; write the value itself");
    Ok(())
}

fn check_directory_name(name: &str, text: &str) -> anyhow::Result<()> {
    ensure!(!text.contains("://"), "{name} is a URL; specify a local directory");
    ensure!(!text.starts_with('~'), "{name} starts with ~USER; write the full path");
    ensure!(!text.contains(" # "), "{name} contains a comment; move it to its own line");
    check_literal(name, text)
}

fn check_edges(name: &str, text: &str) -> anyhow::Result<()> {
    if text.trim() != text {
        bail!(
            "{name} starts or ends with whitespace; remove it. If it comes from an env file, save \
             that with LF line endings instead of CRLF"
        );
    }

    let is_quoted = QUOTES
        .iter()
        .any(|(open, close)| text.strip_prefix(*open).is_some_and(|rest| rest.ends_with(*close)));
    ensure!(
        !is_quoted,
        "{name} is enclosed in quotes; remove the quotes, which `docker run --env-file` keeps"
    );
    Ok(())
}
