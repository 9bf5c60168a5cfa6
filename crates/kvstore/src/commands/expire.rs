//! `kvstore expire`: sets or removes the TTL of a key, or of all keys with a prefix.

use std::io::{self, Write};

use anyhow::{Context as _, anyhow, ensure};
use clap::Args;
use futures_util::{StreamExt as _, stream};
use kvstore_client::{Client, ClientError, Entry, PageQuery, PatchOptions};
use kvstore_transfer::{ProgressAmount, ProgressTotal, ProgressUnit};
use kvstore_types::{Condition, Edit, Expiry};

use super::{patch::PatchArgs, put::parse_ttl};
use crate::{
    client_args::server::explain,
    exit::Exit,
    limits::EXPIRE_REQUESTS_MAX,
    terminal::{
        confirm::confirm,
        output::{self, counted},
        progress::{ProgressMode, TerminalProgress},
    },
};

const USAGE: &str = "kvstore expire [OPTIONS] <KEY> <DURATION>
       kvstore expire [OPTIONS] --prefix <PREFIX> <DURATION>";
const NOT_FOUND: u16 = 404;
const PRECONDITION_FAILED: u16 = 412;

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

/// The numbers of keys that a change to a prefix has affected.
#[derive(Default)]
struct ExpireTotals {
    changed: u64,
    /// The keys that another client wrote after they were listed.
    skipped: u64,
}

impl ExpireTotals {
    /// Counts the outcome of one request. Fails for an error that concerns more than that key.
    fn count(&mut self, result: Result<(), ClientError>) -> anyhow::Result<()> {
        let Err(error) = result else {
            self.changed += 1;
            return Ok(());
        };

        match error.status() {
            // The key was deleted or expired after it was listed.
            Some(NOT_FOUND) => {}
            Some(PRECONDITION_FAILED) => self.skipped += 1,
            _ => return Err(explain(error)),
        }
        Ok(())
    }

    fn progress(&self) -> ProgressAmount {
        ProgressAmount { entries: self.changed, bytes: 0 }
    }
}

impl ExpireCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        if let Some(key) = &self.key
            && let Some(ttl) = self.ttl
        {
            return self.expire_key(key, ttl).await;
        }

        // With `--prefix`, the duration is the first argument, so clap stores it in `key`.
        let text = self.key.as_deref().context("the duration is missing; add one such as 1h")?;
        let ttl = parse_expiry(text)
            .map_err(|error| anyhow!("{text:?} is not a valid duration: {error}"))?;
        self.expire_prefix(ttl).await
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
        let client = self.request.server.client()?;
        let prefix = self.request.syntax.text(argument)?;
        ensure!(
            !prefix.is_empty(),
            "--prefix must not be empty, because that would change every key"
        );

        let query =
            PageQuery { prefix: Some(prefix.clone()), keys_only: true, ..PageQuery::default() };
        let total = self.count_selected(&client, &query).await?;
        let is_confirmed = total == 0 || self.yes || confirm_change(total, &prefix)?;
        if !is_confirmed {
            writeln!(io::stdout(), "nothing changed")?;
            return Ok(Exit::Ok);
        }

        let ExpireTotals { changed, skipped } =
            self.change_all(&client, &query, ttl, total).await?;

        if self.request.output_args.is_json() {
            output::print_json_line(
                &serde_json::json!({"prefix": prefix, "changed": changed, "skipped": skipped}),
            )?;
            return Ok(Exit::Ok);
        }

        writeln!(io::stdout(), "changed the TTL of {}", counted(changed, "key", "keys"))?;
        if skipped > 0 {
            let keys = counted(skipped, "key", "keys");
            writeln!(io::stdout(), "skipped {keys} that other clients wrote in the meantime")?;
        } else if changed == 0 {
            self.request.syntax.explain_no_match(argument)?;
        }
        Ok(Exit::Ok)
    }

    const fn selects(&self, entry: &Entry) -> bool {
        if self.if_no_ttl { entry.expires_at.is_none() } else { true }
    }

    async fn count_selected(&self, client: &Client, query: &PageQuery) -> anyhow::Result<u64> {
        let mut total = 0;
        let mut pages = client.pages(query);
        while let Some(page) = pages.next_page().await.map_err(explain)? {
            total += page.iter().filter(|entry| self.selects(entry)).count() as u64;
        }
        Ok(total)
    }

    /// Changes the TTL of the selected keys. Each key gets its own request, because a batch would
    /// fail as a whole whenever one of its keys is deleted.
    async fn change_all(
        &self,
        client: &Client,
        query: &PageQuery,
        ttl: Expiry,
        total: u64,
    ) -> anyhow::Result<ExpireTotals> {
        let mut pages = client.pages(query);
        let mut totals = ExpireTotals::default();
        let mut progress = TerminalProgress::start(
            ProgressMode::Auto,
            ProgressUnit::Entries,
            ProgressTotal::Items(total),
            totals.progress(),
        );

        while let Some(page) = pages.next_page().await.map_err(explain)? {
            let selected = page.iter().filter(|entry| self.selects(entry));
            let requests = selected.map(|entry| self.change_one(client, entry, ttl));

            let mut results = stream::iter(requests).buffer_unordered(EXPIRE_REQUESTS_MAX);
            while let Some(result) = results.next().await {
                totals.count(result)?;
                progress.update(totals.progress());
            }
        }

        progress.end(totals.progress());
        Ok(totals)
    }

    async fn change_one(
        &self,
        client: &Client,
        entry: &Entry,
        ttl: Expiry,
    ) -> Result<(), ClientError> {
        // Another client may have set a TTL since the key was listed, and `--if-no-ttl` must not
        // replace that TTL.
        let condition = self.if_no_ttl.then_some(Condition::Revision(entry.revision));
        let options = PatchOptions { condition, idempotency: None };

        client.patch(&entry.key, &Edit::Keep, ttl, &options).await?;
        Ok(())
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
