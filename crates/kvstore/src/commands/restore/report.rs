//! Prints the result of a successful restore, as text or as JSON.

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::MetadataExt as _,
    path::Path,
};

use kvstore_archive::shell_quote;
use kvstore_embedded::{RestoredStore, TokenPolicy};
use kvstore_objects::ArchiveLocation;
use kvstore_service::count_tokens;
use rustix::process::geteuid;
use serde_json::json;

use crate::terminal::{
    output::{self, OutputArgs, counted, warn},
    streams,
};

pub(super) struct RestoreReport<'a> {
    /// What was restored, for the text output.
    pub(super) description: String,
    /// The same information for the JSON output, as an object.
    pub(super) json_fields: serde_json::Value,
    pub(super) store: &'a RestoredStore,
    pub(super) data_dir: &'a Path,
    /// The ID of the store that the backup or the archive was made from.
    pub(super) source_identity: &'a str,
    /// The source, unless it was a backup.
    pub(super) archive: Option<&'a ArchiveLocation>,
    pub(super) token_policy: TokenPolicy,
}

impl RestoreReport<'_> {
    pub(super) fn print(self, output_args: &OutputArgs) -> anyhow::Result<()> {
        let dropped_tokens = self.count_dropped_tokens();
        warn_about_dropped_tokens(dropped_tokens)?;

        if output_args.is_json() { self.print_json(dropped_tokens) } else { Ok(self.print_text()?) }
    }

    /// Returns `None` if the tokens were dropped but cannot be counted.
    fn count_dropped_tokens(&self) -> Option<usize> {
        if matches!(self.token_policy, TokenPolicy::Keep) {
            return Some(0);
        }

        match self.store.access_document.as_deref() {
            Some(document) => count_tokens(document),
            None => Some(0),
        }
    }

    fn print_json(mut self, dropped_tokens: Option<usize>) -> anyhow::Result<()> {
        if let Some(fields) = self.json_fields.as_object_mut() {
            fields.insert("directory".into(), json!(self.data_dir.display().to_string()));
            fields.insert("identity".into(), json!(self.store.identity));
            fields.insert("made_from".into(), json!(self.source_identity));
            fields.insert("restored".into(), json!(true));
            fields.insert("tokens_dropped".into(), json!(dropped_tokens));
        }
        output::print_json_line(&self.json_fields)
    }

    fn print_text(&self) -> io::Result<()> {
        writeln!(
            streams::stdout(),
            "restored {} into {}",
            self.description,
            self.data_dir.display()
        )?;
        writeln!(
            streams::stdout(),
            "it is a store of its own, {}, made from {}",
            self.store.identity,
            self.source_identity
        )?;
        self.print_start_instructions()
    }

    fn print_start_instructions(&self) -> io::Result<()> {
        let is_owner = fs::metadata(self.data_dir)?.uid() == geteuid().as_raw();
        if is_owner {
            let archive_option = self
                .archive
                .map(|location| format!(" --archive {}", shell_quote(&location.to_string())))
                .unwrap_or_default();
            writeln!(
                streams::stdout(),
                "start it with: kvstore serve --data-dir {}{archive_option}",
                shell_quote(&self.data_dir.display().to_string())
            )?;
        } else {
            writeln!(
                streams::stdout(),
                "it belongs to the owner of that directory: start it as that user, or with: \
                 systemctl start kvstore"
            )?;
        }

        if self.archive.is_some() {
            writeln!(
                streams::stderr(),
                "note: use --archive only if this store replaces the original server, which must \
                 be stopped. To run a copy alongside the original, omit --archive"
            )?;
        }
        Ok(())
    }
}

fn warn_about_dropped_tokens(count: Option<usize>) -> io::Result<()> {
    let dropped = match count {
        Some(0) => return Ok(()),
        Some(count) => counted(count as u64, "API token was", "API tokens were"),
        None => "the API tokens were".into(),
    };
    warn(&format!(
        "{dropped} dropped; to keep the existing tokens valid, restore again with --keep-tokens"
    ))
}
