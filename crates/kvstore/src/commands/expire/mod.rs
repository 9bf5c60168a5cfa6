//! `kvstore expire`: sets or removes the TTL of a key, or of all keys with a prefix.

mod prefix;

use std::io::Write;

use anyhow::{Context as _, anyhow, ensure};
use clap::Args;
use kvstore_client::Entry;
use kvstore_types::{Edit, Expiry};

use self::prefix::{ExpireTotals, PrefixExpiry};
use super::{patch::PatchArgs, put::parse_ttl};
use crate::{
    exit::Exit,
    terminal::{
        confirm::confirm,
        output::{self, counted},
        streams,
    },
};

const USAGE: &str = "kvstore expire [OPTIONS] <KEY> <DURATION>
       kvstore expire [OPTIONS] --prefix <PREFIX> <DURATION>";

/// Set or remove the TTL of a key, or of all keys with a prefix
#[derive(Debug, Args)]
#[command(override_usage = USAGE)]
pub(super) struct ExpireCommand {
    /// Key to change
    #[arg(required_unless_present = "prefix")]
    key: Option<String>,

    /// New TTL, such as 90 (seconds), 5m, 12h or 30d, or `never` to remove the expiration
    #[arg(value_name = "DURATION", value_parser = parse_expiry, required_unless_present = "prefix")]
    ttl: Option<Expiry>,

    /// Change all keys with this prefix, after showing their number and asking for confirmation
    #[arg(long, value_name = "PREFIX", conflicts_with_all = ["ttl", "if_match", "idempotency_key"])]
    prefix: Option<String>,

    /// Change only those keys of the prefix that have no TTL
    #[arg(long, conflicts_with = "ttl")]
    if_no_ttl: bool,

    /// Change a prefix without asking for confirmation
    #[arg(long, short, conflicts_with = "ttl")]
    yes: bool,

    #[command(flatten)]
    request: PatchArgs,
}

impl ExpireCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        match (&self.key, self.ttl) {
            (Some(key), Some(ttl)) => self.expire_key(key, ttl).await,
            _ => self.expire_prefix(self.ttl_for_prefix()?).await,
        }
    }

    /// With `--prefix`, the duration is the only positional argument, so clap stores it in `key`.
    fn ttl_for_prefix(&self) -> anyhow::Result<Expiry> {
        let text = self.key.as_deref().context("the duration is missing; add one such as 1h")?;
        parse_expiry(text).map_err(|error| anyhow!("{text:?} is not a valid duration: {error}"))
    }

    async fn expire_key(&self, key: &str, ttl: Expiry) -> anyhow::Result<Exit> {
        let entry = self.request.send(key, &Edit::Keep, ttl).await?;
        if self.request.output_args.is_json() {
            output::print_json_line(&Entry { value: None, ..entry })?;
        } else if let Some(time) = &entry.expires_at {
            output::print_message(&format!("{:?} expires at {time}", entry.key))?;
        } else {
            output::print_message(&format!("{:?} does not expire", entry.key))?;
        }
        Ok(Exit::Ok)
    }

    async fn expire_prefix(&self, ttl: Expiry) -> anyhow::Result<Exit> {
        let argument = self.prefix.as_deref().unwrap_or_default();
        let client = self.request.server.client()?.for_bulk_writes();
        let prefix = self.request.syntax.text(argument)?;
        ensure!(
            !prefix.is_empty(),
            "--prefix must not be empty, because that would change every key"
        );

        let change =
            PrefixExpiry { client: &client, prefix: &prefix, ttl, if_no_ttl: self.if_no_ttl };
        let total = change.count_selected().await?;
        let is_confirmed = total == 0 || self.yes || confirm_change(total, &prefix)?;
        if !is_confirmed {
            writeln!(streams::stdout(), "nothing changed")?;
            return Ok(Exit::Ok);
        }

        let ExpireTotals { changed, skipped } = change.change_all(total).await?;

        if self.request.output_args.is_json() {
            output::print_json_line(
                &serde_json::json!({"prefix": prefix, "changed": changed, "skipped": skipped}),
            )?;
            return Ok(Exit::Ok);
        }

        writeln!(streams::stdout(), "changed the TTL of {}", counted(changed, "key", "keys"))?;
        if skipped > 0 {
            let keys = counted(skipped, "key", "keys");
            writeln!(streams::stdout(), "skipped {keys} that other clients wrote in the meantime")?;
        } else if changed == 0 {
            self.request.syntax.explain_no_match(argument)?;
        }
        Ok(Exit::Ok)
    }
}

fn confirm_change(total: u64, prefix: &str) -> anyhow::Result<bool> {
    let keys = counted(total, "key", "keys");
    let action = format!("change the TTL of {keys} with the prefix {prefix:?}");
    let no_terminal_error = format!(
        "this would {action}, but there is no terminal to ask for confirmation; add --yes to \
         proceed"
    );
    confirm(&format!("{action}?"), &no_terminal_error)
}

fn parse_expiry(text: &str) -> Result<Expiry, String> {
    if text == "never" {
        return Ok(Expiry::Set(None));
    }
    let ttl =
        parse_ttl(text).map_err(|error| format!("{error}; `never` removes the expiration"))?;
    Ok(Expiry::Set(Some(ttl)))
}
