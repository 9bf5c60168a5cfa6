//! Programs written for an earlier version, and what an earlier version stored: both go on. `tests/compat/` has what a version was asked
//! and answered (`requests/`, `commands/`), under the day of that version, and what it stored (`stored/`).
//!
//! Answers may grow and not shrink: the status is the same, and so is every header and JSON member that was there. What was refused for
//! its form may be taken. A command exits with the same code and prints the same on stdout; stderr is for people. What was meant to differ has a line in
//! `accepted.txt`.

mod accepted;
mod access;
mod archive;
mod cluster;
mod commands;
mod difference;
mod entries;
mod exchange;
mod frozen_clock_server;
mod keep;
mod recording;
mod requests;
mod stored;

use std::path::PathBuf;

/// `KVSTORE_TOKEN` of the servers whose records and sets have tokens.
const ROOT_TOKEN: &str = "the-first-token-of-kept-records";

/// What was kept.
fn fixture_path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/compat").join(name)
}
