//! `kvstore expire`: sets or removes the TTL of a key.

use clap::Args;
use kvstore_client::Entry;
use kvstore_types::{Edit, Expiry};

use super::{patch::PatchArgs, put::parse_ttl};
use crate::{exit::Exit, terminal::output};

/// Set or remove the TTL of a key without changing its value
#[derive(Debug, Args)]
pub(super) struct ExpireCommand {
    /// Key to change
    key: String,

    /// New TTL, such as 90 (seconds), 5m, 12h or 30d, or `never` to remove the expiration
    #[arg(value_name = "DURATION", value_parser = parse_expiry)]
    ttl: Expiry,

    #[command(flatten)]
    request: PatchArgs,
}

impl ExpireCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let entry = self.request.send(&self.key, &Edit::Keep, self.ttl).await?;
        if self.request.output_args.is_json() {
            output::print_json_line(&Entry { value: None, ..entry })?;
        } else if let Some(time) = &entry.expires_at {
            output::print_message(&format!("{:?} expires at {time}", entry.key))?;
        } else {
            output::print_message(&format!("{:?} does not expire", entry.key))?;
        }
        Ok(Exit::Ok)
    }
}

fn parse_expiry(text: &str) -> Result<Expiry, String> {
    if text == "never" {
        return Ok(Expiry::Set(None));
    }
    let ttl =
        parse_ttl(text).map_err(|error| format!("{error}; `never` removes the expiration"))?;
    Ok(Expiry::Set(Some(ttl)))
}
