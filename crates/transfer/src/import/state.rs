//! The state of an import: what is certainly stored, so that an import that broke off can go on.
//!
//! Batches after the place that it names may be stored too: they are sent again under the same idempotency keys.

use std::{io, path::Path};

use anyhow::{Context, anyhow, ensure};
use serde::{Deserialize, Serialize};

use super::input::Input;
use crate::resume_file::ResumeFile;

const FORMAT: u32 = 2;

/// The file of an import's state, beside its input.
pub(super) fn default_state_file(input: &Path) -> ResumeFile {
    ResumeFile::next_to(input, ".import-state")
}

/// What was done with the input up to some place.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportTotals {
    /// Lines, or items of another format.
    pub lines: u64,
    /// Entries that were stored.
    pub entries: u64,
    /// Lines that were wrong and passed over.
    pub skipped: u64,
    /// Entries that had expired, so that there was nothing to store.
    pub expired: u64,
}

/// All that an import needs in order to go on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ImportState {
    format: u32,
    /// What the idempotency keys of this import begin with.
    pub(super) name: String,
    /// Where the entries went.
    server: String,
    /// Whether entries are restored with their metadata.
    with_metadata: bool,
    /// The first stretch of the input that was stored, and the last.
    head: Option<InputRange>,
    tail: Option<InputRange>,
    /// Where entries are restored: what the last batch was answered with, and the next one expects.
    pub(super) applied_revision: u64,
    /// What came before the end of the last stretch, and how many of its entries the server refused.
    totals: ImportTotals,
    refused: u64,
    /// Where entries are restored: what was refused of the batch after that, whose other entries may be there already.
    passed_over: Option<SkippedLines>,
}

/// Entries that the server refused of a batch, before the rest of it was sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SkippedLines {
    batch: InputRange,
    lines: Vec<u64>,
}

/// A part of the input, by which it is recognised.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct InputRange {
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) blake3: String,
}

impl ImportState {
    pub(super) fn new(server: &str, with_metadata: bool) -> anyhow::Result<Self> {
        let random = getrandom::u64()
            .map_err(|error| anyhow!("the system gives no random numbers: {error}"))?;
        Ok(Self {
            format: FORMAT,
            name: format!("import-{random:016x}"),
            server: server.to_owned(),
            with_metadata,
            head: None,
            tail: None,
            applied_revision: 0,
            totals: ImportTotals::default(),
            refused: 0,
            passed_over: None,
        })
    }

    /// The state of an import that broke off, if there is one.
    pub(super) fn load(file: &ResumeFile) -> anyhow::Result<Option<Self>> {
        let Some(text) = file.read()? else { return Ok(None) };
        let state: Self = serde_json::from_slice(&text).with_context(|| {
            format!("{} is not the state of an import; name another with --state, or start again without --resume", file.path().display())
        })?;
        ensure!(
            state.format == FORMAT,
            "{} was written by another version of kvstore; go on with that one",
            file.path().display()
        );
        Ok(Some(state))
    }

    pub(super) fn save(&self, file: &ResumeFile) -> anyhow::Result<()> {
        file.replace(self).with_context(|| {
            format!(
                "can't write {}; name a file that can be written with --state",
                file.path().display()
            )
        })
    }

    /// Where in the plain input the next batch begins.
    pub(super) const fn offset(&self) -> u64 {
        match &self.tail {
            Some(tail) => tail.to,
            None => 0,
        }
    }

    /// A stretch is stored, and all before it.
    pub(super) fn mark_stored(&mut self, range: InputRange, totals: ImportTotals, rejected: u64) {
        self.head.get_or_insert_with(|| range.clone());
        self.tail = Some(range);
        self.totals = totals;
        self.refused += rejected;
        self.passed_over = None;
    }

    /// These lines of a batch were refused, and are passed over from now on.
    ///
    /// It is saved before the rest is sent. When the answer to that gets lost, the rest alone can be sent again: together with what
    /// was refused it would be no repeat of what is there, and be taken for another's write.
    pub(super) fn skip_lines(&mut self, batch: &InputRange, lines: impl Iterator<Item = u64>) {
        let before = self
            .passed_over
            .take()
            .filter(|skipped| skipped.batch == *batch)
            .map_or_else(Vec::new, |skipped| skipped.lines);
        self.passed_over = Some(SkippedLines {
            batch: batch.clone(),
            lines: before.into_iter().chain(lines).collect(),
        });
    }

    /// The lines of a batch that are passed over.
    pub(super) fn skipped_lines(&self, batch: &InputRange) -> Vec<u64> {
        self.passed_over
            .as_ref()
            .filter(|skipped| skipped.batch == *batch)
            .map_or_else(Vec::new, |skipped| skipped.lines.clone())
    }

    /// What was read up to there, whatever the server said of it.
    pub(super) const fn input_totals(&self) -> ImportTotals {
        self.totals
    }

    /// What became of it.
    pub(super) fn totals(&self) -> ImportTotals {
        let ImportTotals { entries, skipped, .. } = self.totals;
        ImportTotals {
            entries: entries.saturating_sub(self.refused),
            skipped: skipped + self.refused,
            ..self.totals
        }
    }

    /// Whether entries are restored with their metadata.
    pub(super) const fn restores(&self) -> bool {
        self.with_metadata
    }

    /// Whether this import may go on: to the same server, in the same way.
    pub(super) fn check(&self, server: &str, with_metadata: bool) -> anyhow::Result<()> {
        ensure!(
            self.server == server,
            "the import that broke off went to {}, not to {server}; go on there, or start again without --resume",
            self.server
        );
        ensure!(
            self.with_metadata == with_metadata,
            "the import that broke off was made {} --with-metadata; go on the same way, or start again without --resume",
            if self.with_metadata { "with" } else { "without" }
        );
        Ok(())
    }

    /// Brings the input to where the import broke off. It must be the input that was imported so far.
    pub(super) fn seek_to_offset(&self, input: &mut Input) -> anyhow::Result<()> {
        let (Some(head), Some(tail)) = (&self.head, &self.tail) else { return Ok(()) };
        let mut same = next_bytes_match(input, head)?;
        if same && tail.from >= head.to {
            input.skip(tail.from - head.to)?;
            same = next_bytes_match(input, tail)?;
        }
        ensure!(
            same,
            "the input is not the one whose import broke off: what was stored from it is not there; start again without --resume"
        );
        Ok(())
    }
}

fn next_bytes_match(input: &mut Input, range: &InputRange) -> io::Result<bool> {
    let (hash, is_complete) = input.hash(range.to - range.from)?;
    Ok(is_complete && hash.to_hex().as_str() == range.blake3)
}
