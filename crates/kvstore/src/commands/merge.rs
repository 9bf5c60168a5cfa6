//! `kvstore merge`: applies a JSON merge patch (RFC 7396) to a value.

use std::path::PathBuf;

use anyhow::{Context, anyhow, ensure};
use clap::Args;
use kvstore_text::decode;
use kvstore_types::{Edit, Expiry, Ttl, Value};

use super::{
    patch::PatchArgs,
    put::{parse_ttl, print_write, read_value},
};
use crate::{exit::Exit, terminal::output};

/// Change fields of a JSON value
///
/// The patch is a JSON object with the new values of the fields. Nested objects are merged, and
/// `null` removes a field. The key keeps its expiration unless you pass `--ttl`.
#[derive(Debug, Args)]
pub(super) struct MergeCommand {
    /// Key to change
    key: String,

    /// JSON object with the fields to change, or `-` for stdin
    #[arg(conflicts_with = "file", required_unless_present = "file")]
    patch: Option<String>,

    /// Read the patch from this file
    #[arg(long, short, value_name = "FILE")]
    file: Option<PathBuf>,

    /// New TTL, such as 90 (seconds), 5m, 12h or 30d
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl)]
    ttl: Option<Ttl>,

    #[command(flatten)]
    request: PatchArgs,
}

impl MergeCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let patch = read_value(self.patch.as_deref(), self.file.as_deref())?;
        let patch = decode(&patch).context("cannot read the patch")?;

        // The client embeds the patch in a request body, so it must be exactly one document.
        Value::json(&patch).map_err(|reason| anyhow!("the patch is not valid JSON: {reason}"))?;
        ensure!(
            patch.trim_start().starts_with('{'),
            "the patch must be a JSON object; use `kvstore put --json` to replace the whole value"
        );

        let expiry = self.ttl.map_or(Expiry::Keep, |ttl| Expiry::Set(Some(ttl)));
        let entry = self.request.send(&self.key, &Edit::Merge(patch), expiry).await?;

        if self.request.output_args.is_json() {
            output::print_json_line(&entry)?;
        } else {
            print_write("updated", &entry)?;
        }
        Ok(Exit::Ok)
    }
}
