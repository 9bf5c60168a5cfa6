//! `kvstore version`: prints the version of this binary and the formats that it supports.

use std::io::Write;

use clap::Args;
use kvstore_embedded::DATA_FORMAT;

use crate::{
    exit::Exit,
    terminal::{output::OutputArgs, streams},
};

/// The commit hash, which `build.rs` sets for a build from a Git checkout.
const COMMIT: Option<&str> = option_env!("BUILT_FROM_COMMIT");

/// Print the version and the supported data formats
#[derive(Debug, Args)]
pub(super) struct VersionCommand {
    #[command(flatten)]
    output_args: OutputArgs,
}

impl VersionCommand {
    pub(super) fn run(&self) -> anyhow::Result<Exit> {
        let version = env!("CARGO_PKG_VERSION");
        let commit = COMMIT.filter(|commit| !commit.is_empty());

        if self.output_args.is_json() {
            let formats = serde_json::json!({"data_directory": DATA_FORMAT, "api": "v1"});
            let document =
                serde_json::json!({"version": version, "commit": commit, "formats": formats});
            writeln!(streams::stdout(), "{document}")?;
            return Ok(Exit::Ok);
        }

        writeln!(streams::stdout(), "kvstore {version}")?;
        writeln!(streams::stdout(), "commit {}", commit.unwrap_or("unknown"))?;
        writeln!(streams::stdout(), "data directory format {DATA_FORMAT}, API v1")?;
        Ok(Exit::Ok)
    }
}
