//! `kvstore delete`: deletes one key, or all keys with a given prefix.

use std::{
    io::{self, Write},
    time::Instant,
};

use anyhow::{bail, ensure};
use clap::Args;
use kvstore_client::{Client, DeleteOptions};
use kvstore_transfer::{ProgressAmount, ProgressTotal, ProgressUnit};
use kvstore_types::Key;

use super::get::key_not_found;
use crate::{
    client_args::{
        server::{ServerArgs, explain, explain_write, parse_key},
        write_conditions::WriteConditionArgs,
    },
    exit::Exit,
    terminal::{
        confirm::confirm,
        output::{self, OutputArgs, counted},
        progress::{ProgressMode, TerminalProgress},
    },
};

/// Delete a key, or all keys with a prefix
#[derive(Debug, Args)]
pub(super) struct DeleteCommand {
    /// Key to delete
    #[arg(value_parser = parse_key, required_unless_present = "prefix")]
    key: Option<Key>,

    /// Delete all keys with this prefix, after showing their number and asking for confirmation
    #[arg(long, value_name = "PREFIX", conflicts_with_all = ["key", "if_match", "idempotency_key"])]
    prefix: Option<String>,

    /// Delete a prefix without asking for confirmation
    #[arg(long, short, requires = "prefix")]
    yes: bool,

    #[command(flatten)]
    conditions: WriteConditionArgs,

    #[command(flatten)]
    output_args: OutputArgs,

    #[command(flatten)]
    server: ServerArgs,
}

impl DeleteCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let client = self.server.client()?;
        if let Some(prefix) = &self.prefix {
            return self.delete_prefix(&client, prefix).await;
        }
        let Some(key) = &self.key else { bail!("specify a key or --prefix") };
        let options = DeleteOptions {
            condition: self.conditions.condition(),
            idempotency: self.conditions.idempotency_key(),
        };
        if !client.delete(key, &options).await.map_err(explain_write)? {
            return Err(key_not_found(key).into());
        }
        if self.output_args.is_json() {
            output::print_json_line(&serde_json::json!({"key": key.as_str(), "deleted": true}))?;
            return Ok(Exit::Ok);
        }
        writeln!(io::stdout(), "deleted {key:?}")?;
        Ok(Exit::Ok)
    }

    async fn delete_prefix(&self, client: &Client, prefix: &str) -> anyhow::Result<Exit> {
        ensure!(
            !prefix.is_empty(),
            "--prefix must not be empty, because that would delete every key"
        );
        let mut total = 0;
        let mut keys = client.prefix(prefix);
        while let Some(count) = keys.count_next().await.map_err(explain)? {
            total += count;
        }
        if total > 0 && !self.yes && !confirm_deletion(total, prefix)? {
            writeln!(io::stdout(), "nothing deleted")?;
            return Ok(Exit::Ok);
        }
        let mut progress = TerminalProgress::start(
            ProgressMode::Auto,
            ProgressUnit::Entries,
            ProgressTotal::Items(total),
            ProgressAmount::default(),
        );
        let (mut keys, mut done) = (client.prefix(prefix), ProgressAmount::default());
        let mut started = Instant::now();
        while let Some(count) = keys.delete_next().await.map_err(explain_write)? {
            done.entries += count;
            progress.update(done);
            // Sleep for as long as the batch took, so that other writers get at least half of the
            // server's time.
            tokio::time::sleep(started.elapsed()).await;
            started = Instant::now();
        }
        progress.end(done);
        if self.output_args.is_json() {
            output::print_json_line(
                &serde_json::json!({"prefix": prefix, "deleted": done.entries}),
            )?;
        } else {
            writeln!(io::stdout(), "deleted {}", counted(done.entries, "key", "keys"))?;
        }
        Ok(Exit::Ok)
    }
}

/// Asks the user to confirm the deletion.
fn confirm_deletion(total: u64, prefix: &str) -> anyhow::Result<bool> {
    let keys = counted(total, "key", "keys");
    let no_terminal_error = format!(
        "this would delete {keys}, but there is no terminal to ask for confirmation; add --yes to \
         proceed"
    );
    confirm(&format!("delete {keys} with the prefix {prefix:?}?"), &no_terminal_error)
}
