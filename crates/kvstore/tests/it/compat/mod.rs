//! Tests backward compatibility with clients of earlier versions and with data that earlier
//! versions stored. In `tests/compat/`, the directories `requests/` and `commands/` contain
//! recorded requests and responses, named after the date of the version. The directory `stored/`
//! contains stored data.
//!
//! A response may gain content but must not lose any. Its status, and every header and JSON field
//! that was recorded, must stay the same. A request that was rejected as malformed or unsupported
//! may now succeed. A command must exit with the same code and print the same stdout. Stderr is
//! meant for people and is not compared. Every intentional difference must be listed in
//! `accepted.txt`.

mod accepted;
mod access;
mod cluster;
mod collections;
mod commands;
mod difference;
mod entries;
pub(crate) mod exchange;
mod field_ttls;
mod frozen_clock_server;
mod generate;
mod groups;
mod libraries;
mod names;
mod recording;
mod requests;
mod stored;
mod tarball;

use std::path::PathBuf;

/// The root token (`KVSTORE_TOKEN`) of the servers in the recordings and data sets that use tokens.
const ROOT_TOKEN: &str = "the-first-token-of-kept-records";

/// Returns the path of a fixture under `tests/compat/`.
fn fixture_path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/compat").join(name)
}
