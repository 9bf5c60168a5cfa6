//! Tests that the data in `tests/compat/stored/`, which earlier versions wrote, still opens.
//!
//! Some data sets have a *recording* of requests and their responses, such as the retries of their
//! writes. The status, and every recorded header and JSON field, must stay the same unless
//! `accepted.txt` lists the difference.

mod accepted;
mod access;
mod cluster;
mod collections;
mod difference;
mod entries;
pub(crate) mod exchange;
mod field_ttls;
mod frozen_clock_server;
mod generate;
mod groups;
mod libraries;
mod names;
mod requests;
mod stored;
mod tarball;

use std::path::PathBuf;

/// The root token (`KVSTORE_TOKEN`) of the data sets that use tokens.
const ROOT_TOKEN: &str = "the-first-token-of-kept-records";

/// Returns the path of a fixture under `tests/compat/`.
fn fixture_path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/compat").join(name)
}
