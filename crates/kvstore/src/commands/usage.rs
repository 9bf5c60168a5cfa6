//! `kvstore usage`: adds up the server's usage pages, and keeps only the largest folders and keys.
//! A folder is a key prefix that ends with a delimiter, such as `user:`.

use std::{
    cmp::Reverse,
    collections::HashMap,
    io::{self, Write},
};

use clap::Args;
use indicatif::{HumanBytes, HumanCount};
use kvstore_client::{Client, FolderUsage, KeyUsage, UsagePage, UsageTotals};
use kvstore_service::USAGE_RANKED_KEYS_MAX;
use kvstore_text::escape;
use kvstore_transfer::{ProgressAmount, ProgressTotal, ProgressUnit};

use super::key_args::KeySyntaxArgs;
use crate::{
    client_args::server::{ServerArgs, explain},
    exit::Exit,
    serve::shutdown::ShutdownSignals,
    terminal::{
        escapes::show_binary,
        output::{self, OutputArgs},
        progress::{ProgressMode, TerminalProgress},
    },
};

/// Show which folders and keys use the most space
///
/// Sizes cover keys and their values or elements, before compression. Keys that the token may not
/// read are left out. Ctrl-C stops the scan, prints the result so far and exits with 130.
#[derive(Debug, Args)]
pub(super) struct UsageCommand {
    /// Measure only keys with this prefix, and show the folders inside it
    #[arg(long, short, value_name = "PREFIX")]
    prefix: Option<String>,

    /// Text that ends a folder's name [default: both `:` and `/`]
    #[arg(long, value_name = "TEXT")]
    delimiter: Option<String>,

    /// Number of folders to show
    #[arg(long, value_name = "N", default_value = "20")]
    limit: usize,

    /// How to report progress on stderr
    #[arg(long, value_name = "FORMAT", default_value = "auto")]
    progress: ProgressMode,

    #[command(flatten)]
    syntax: KeySyntaxArgs,

    #[command(flatten)]
    output_args: OutputArgs,

    #[command(flatten)]
    server: ServerArgs,
}

impl UsageCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let argument = self.prefix.as_deref().unwrap_or_default();
        let client = self.server.client()?;
        let prefix = self.syntax.text(argument)?;
        let mut signals = ShutdownSignals::register()?;

        let (mut sum, exit) = self.scan(&client, &prefix, &mut signals).await?;
        keep_largest(&mut sum.folders, self.limit, |folder| folder.totals.bytes);

        if self.output_args.is_json() {
            output::print_json_line(&sum)?;
        } else {
            print_folders(&sum)?;
            print_rankings(&sum)?;
        }

        if matches!(exit, Exit::Interrupted) {
            writeln!(io::stderr(), "warning: the scan was stopped, so the result is incomplete")?;
        } else if sum.totals.keys == 0 {
            self.syntax.explain_no_match(argument)?;
        }
        Ok(exit)
    }

    /// Adds up the pages until the last one has been read or a signal arrives.
    async fn scan(
        &self,
        client: &Client,
        prefix: &str,
        signals: &mut ShutdownSignals,
    ) -> anyhow::Result<(UsagePage, Exit)> {
        let mut sum = UsagePage::default();
        let mut done = ProgressAmount::default();
        let mut progress = TerminalProgress::start(
            self.progress,
            ProgressUnit::Entries,
            ProgressTotal::Unknown,
            done,
        );

        let exit = loop {
            let request =
                client.usage(prefix, self.delimiter.as_deref(), sum.next_cursor.as_deref());
            let page = tokio::select! {
                response = request => response.map_err(explain)?,
                _ = signals.next() => break Exit::Interrupted,
            };

            self.add(&mut sum, page);
            done = ProgressAmount { entries: sum.totals.keys, bytes: sum.totals.bytes };
            progress.update(done);
            if sum.next_cursor.is_none() {
                break Exit::Ok;
            }
        };

        progress.end(done);
        Ok((sum, exit))
    }

    fn add(&self, sum: &mut UsagePage, page: UsagePage) {
        sum.totals += page.totals;
        sum.next_cursor = page.next_cursor;

        for folder in page.folders {
            self.add_folder(&mut sum.folders, folder);
        }

        sum.largest.extend(page.largest);
        keep_largest(&mut sum.largest, USAGE_RANKED_KEYS_MAX, |key| key.bytes);
        sum.longest.extend(page.longest);
        keep_highest_of_each_type(&mut sum.longest, |key| key.length);
        sum.active.extend(page.active);
        keep_highest_of_each_type(&mut sum.active, |key| key.updated_at.clone());
    }

    /// Folders arrive in key order, so only the last folder can continue on the next page.
    fn add_folder(&self, folders: &mut Vec<FolderUsage>, folder: FolderUsage) {
        if let Some(last) = folders.last_mut()
            && last.prefix == folder.prefix
        {
            last.totals += folder.totals;
            return;
        }

        // All earlier folders are complete now, so the small ones can be dropped to save memory.
        // Waiting until there are twice as many as needed avoids a sort for every folder.
        if folders.len() / 2 > self.limit {
            keep_largest(folders, self.limit, |folder| folder.totals.bytes);
        }
        folders.push(folder);
    }
}

/// Sorts by descending `measure`, and keeps the first `USAGE_RANKED_KEYS_MAX` keys of each type.
fn keep_highest_of_each_type<T: Ord>(keys: &mut Vec<KeyUsage>, measure: fn(&KeyUsage) -> T) {
    keys.sort_by_key(|key| Reverse(measure(key)));

    let mut counts = HashMap::new();
    keys.retain(|key| {
        let count = counts.entry(key.type_name.clone()).or_insert(0);
        *count += 1;
        *count <= USAGE_RANKED_KEYS_MAX
    });
}

fn keep_largest<T>(items: &mut Vec<T>, count: usize, measure: fn(&T) -> u64) {
    items.sort_by_key(|item| Reverse(measure(item)));
    items.truncate(count);
}

fn print_folders(sum: &UsagePage) -> io::Result<()> {
    let mut folders: Vec<(&str, UsageTotals)> =
        sum.folders.iter().map(|folder| (folder.prefix.as_str(), folder.totals)).collect();
    let other = totals_outside_folders(sum);
    if other.keys > 0 && !folders.is_empty() {
        folders.push(("(other keys)", other));
    }
    folders.push(("(total)", sum.totals));

    // The minimum prevents a division by zero.
    let total_bytes = sum.totals.bytes.max(1) as f64;
    let rows = folders.into_iter().map(|(name, totals)| {
        [
            show_binary(escape(name.as_bytes())),
            HumanBytes(totals.bytes).to_string(),
            format!("{:.1}%", 100.0 * totals.bytes as f64 / total_bytes),
            HumanCount(totals.keys).to_string(),
            HumanCount(totals.keys_without_ttl).to_string(),
        ]
    });
    output::print_rows(["FOLDER", "SIZE", "SHARE", "KEYS", "WITHOUT TTL"], rows)
}

/// Returns the totals of the keys that are in none of the listed folders.
fn totals_outside_folders(sum: &UsagePage) -> UsageTotals {
    let mut totals = sum.totals;
    for folder in &sum.folders {
        totals.keys -= folder.totals.keys;
        totals.bytes -= folder.totals.bytes;
        totals.keys_without_ttl -= folder.totals.keys_without_ttl;
    }
    totals
}

fn print_rankings(sum: &UsagePage) -> io::Result<()> {
    for (title, keys) in [
        ("LARGEST KEYS", &sum.largest),
        ("LONGEST COLLECTIONS", &sum.longest),
        ("RECENTLY CHANGED QUEUES", &sum.active),
    ] {
        if !keys.is_empty() {
            writeln!(io::stdout())?;
            output::print_rows([title, "TYPE", "SIZE", "ELEMENTS"], keys.iter().map(key_row))?;
        }
    }
    Ok(())
}

fn key_row(key: &KeyUsage) -> [String; 4] {
    let length = key.length.map(|length| HumanCount(length).to_string()).unwrap_or_default();
    let length = match key.pending {
        Some(pending @ 1..) => format!("{length} ({} pending)", HumanCount(pending)),
        _ => length,
    };

    [
        show_binary(escape(key.key.as_bytes())),
        key.type_name.clone(),
        HumanBytes(key.bytes).to_string(),
        length,
    ]
}
