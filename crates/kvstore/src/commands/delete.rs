//! `kvstore delete`: deletes the given keys, or all keys with a given prefix.

use std::{collections::HashSet, io::Write};

use anyhow::ensure;
use clap::Args;
use kvstore_client::{Client, DeleteOptions};
use kvstore_transfer::{ProgressAmount, ProgressTotal, ProgressUnit};
use kvstore_types::{Key, limits::BATCH_ITEMS_MAX};

use super::key_args::KeySyntaxArgs;
use crate::{
    client_args::{
        hints::{explain, explain_write},
        server::ServerArgs,
        write_conditions::WriteConditionArgs,
    },
    exit::Exit,
    terminal::{
        confirm::confirm,
        output::{self, OutputArgs, counted},
        progress::{ProgressMode, TerminalProgress},
        streams,
    },
};

/// Delete one or more keys, or all keys with a prefix
///
/// Several keys are deleted in one atomic write. If any of them is missing, the command deletes the
/// others and exits with 1.
#[derive(Debug, Args)]
pub(super) struct DeleteCommand {
    /// Keys to delete
    #[arg(value_name = "KEY", required_unless_present = "prefix")]
    keys: Vec<String>,

    /// Delete all keys with this prefix, after showing their number and asking for confirmation
    #[arg(long, value_name = "PREFIX", conflicts_with_all = ["keys", "if_match", "idempotency_key"])]
    prefix: Option<String>,

    /// Delete a prefix without asking for confirmation
    #[arg(long, short, requires = "prefix")]
    yes: bool,

    #[command(flatten)]
    syntax: KeySyntaxArgs,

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

        let keys = without_duplicates(self.syntax.keys(&self.keys)?);
        let results = self.delete_keys(&client, &keys).await?;

        let mut missing = Vec::new();
        for (key, existed) in keys.iter().zip(results) {
            if existed {
                self.print_deleted(key)?;
            } else {
                missing.push(key);
            }
        }

        self.syntax.ensure_found(&missing)?;
        Ok(Exit::Ok)
    }

    fn print_deleted(&self, key: &Key) -> anyhow::Result<()> {
        if self.output_args.is_json() {
            output::print_json_line(&serde_json::json!({"key": key.as_str(), "deleted": true}))?;
        } else {
            output::print_message(&format!("deleted {key:?}"))?;
        }
        Ok(())
    }

    /// Deletes the keys, and returns for each one whether it existed.
    async fn delete_keys(&self, client: &Client, keys: &[Key]) -> anyhow::Result<Vec<bool>> {
        let condition = self.conditions.condition();
        let idempotency = self.conditions.idempotency_key();
        if let [key] = keys {
            let options = DeleteOptions { condition, idempotency };
            return Ok(vec![client.delete(key, &options).await.map_err(explain_write)?]);
        }

        ensure!(
            condition.is_none(),
            "--if-match needs exactly one key; use `kvstore batch` to give each key a precondition"
        );
        ensure!(
            keys.len() <= BATCH_ITEMS_MAX,
            "{} keys were given, but the limit is {BATCH_ITEMS_MAX}; use --prefix or several commands",
            keys.len()
        );
        client.delete_many(keys, idempotency.as_ref()).await.map_err(explain_write)
    }

    async fn delete_prefix(&self, client: &Client, argument: &str) -> anyhow::Result<Exit> {
        let prefix = &self.syntax.text(argument)?;
        ensure!(
            !prefix.is_empty(),
            "--prefix must not be empty, because that would delete every key"
        );

        let total = count_keys(client, prefix).await?;
        let is_confirmed = total == 0 || self.yes || confirm_deletion(total, prefix)?;
        if !is_confirmed {
            writeln!(streams::stdout(), "nothing deleted")?;
            return Ok(Exit::Ok);
        }

        let deleted = delete_with_progress(client, prefix, total).await?;

        if self.output_args.is_json() {
            output::print_json_line(&serde_json::json!({"prefix": prefix, "deleted": deleted}))?;
            return Ok(Exit::Ok);
        }

        writeln!(streams::stdout(), "deleted {}", counted(deleted, "key", "keys"))?;
        if deleted == 0 {
            self.syntax.explain_no_match(argument)?;
        }
        Ok(Exit::Ok)
    }
}

/// Keeps the first occurrence of each key.
fn without_duplicates(mut keys: Vec<Key>) -> Vec<Key> {
    let mut seen = HashSet::new();
    keys.retain(|key| seen.insert(key.clone()));
    keys
}

async fn count_keys(client: &Client, prefix: &str) -> anyhow::Result<u64> {
    let mut total = 0;
    let mut keys = client.prefix(prefix);
    while let Some(count) = keys.count_next().await.map_err(explain)? {
        total += count;
    }
    Ok(total)
}

/// Deletes all keys with the prefix, and returns their number.
async fn delete_with_progress(client: &Client, prefix: &str, total: u64) -> anyhow::Result<u64> {
    let mut done = ProgressAmount::default();
    let mut progress = TerminalProgress::start(
        ProgressMode::Auto,
        ProgressUnit::Entries,
        ProgressTotal::Items(total),
    );

    let mut keys = client.prefix(prefix);
    while let Some(count) = keys.delete_next().await.map_err(explain_write)? {
        done.entries += count;
        progress.update(done);
    }

    progress.end(done);
    Ok(done.entries)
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
