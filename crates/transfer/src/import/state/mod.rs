//! The saved state of an import, which records how much of the input is known to be stored so that
//! an interrupted import can be resumed.
//!
//! Batches after the saved offset may have been stored too. They are resent with the same
//! idempotency keys, so they are not applied twice.
//!
//! Each batch covers a byte range of the input, after it is decompressed and decoded to UTF-8. The
//! state keeps the ranges of the first and the last stored batch. A resumed import compares their
//! hashes with the input, and continues after them.

pub(super) mod skipped_collections;

use std::{io, path::Path};

use anyhow::{Context, anyhow, ensure};
use kvstore_types::{Timestamp, limits::IDEMPOTENCY_KEPT_SECONDS};
use serde::{Deserialize, Serialize};

use self::skipped_collections::SkippedCollections;
use super::{input::ImportInput, options::ImportOptions};
use crate::resume_file::ResumeFile;

const FORMAT: u32 = 4;

/// A resumed import needs this much time to repeat its batches before the server forgets them.
const RESUME_MARGIN_SECONDS: u64 = 60 * 60;

/// Returns the default state file, which is stored next to the input.
pub(super) fn default_state_file(input: &Path) -> ResumeFile {
    ResumeFile::next_to(input, ".import-state")
}

/// The running totals of an import.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportTotals {
    /// The number of lines, or items of another format, that were read.
    pub lines: u64,
    /// The number of entries stored.
    pub entries: u64,
    /// The number of invalid lines that were skipped.
    pub skipped: u64,
    /// The number of entries that were not stored because they had expired.
    pub expired: u64,
    /// The number of stored entries that the server may evict, because they are in its cache.
    pub cached: u64,
    /// The number of losses that a dry run has found and that the options do not accept.
    pub refused: u64,
}

impl ImportTotals {
    /// Returns the number of entries that were read. Unlike `lines`, it counts each collection once
    /// and ignores blank lines.
    #[must_use]
    pub fn entries_read(&self) -> u64 {
        // `skipped` also counts entries that are missing from the input. Those were never read and
        // have no line, so the number of lines caps the sum.
        self.lines.min(self.entries + self.skipped + self.expired)
    }
}

/// Everything that is needed to resume an import.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ImportState {
    format: u32,
    /// The prefix of this import's idempotency keys.
    pub(super) idempotency_prefix: String,
    /// The URL of the target server.
    server: String,
    /// Whether entries are restored with their metadata.
    with_metadata: bool,
    /// The text that is prepended to every key.
    key_prefix: String,
    /// The name of the encoding from `--encoding`.
    encoding: String,
    first_batch: Option<InputRange>,
    /// The last batch up to which everything is stored.
    last_batch: Option<InputRange>,
    /// If batches after `last_batch` may be stored, the server's time in microseconds before which
    /// none of them was sent.
    pub(super) unconfirmed_since: Option<i64>,
    /// For a restore with metadata, the revision from the last response, which the next request
    /// must include.
    pub(super) applied_revision: u64,
    /// The totals up to the end of `last_batch`.
    totals: ImportTotals,
    /// The number of entries in `totals` that the server rejected.
    rejected: u64,
    /// For a restore with metadata, the rejected lines of the batch after `last_batch`. The other
    /// entries of that batch may already be stored.
    skipped_lines: Option<SkippedLines>,
    /// The state of the collections at the end of `last_batch`.
    pub(super) collections: SkippedCollections,
}

/// The lines of a batch that the server rejected before the remaining lines were sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SkippedLines {
    batch: InputRange,
    lines: Vec<u64>,
}

/// A byte range of the input, with a hash to verify that the input has not changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct InputRange {
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) blake3: String,
}

impl ImportState {
    pub(super) fn new(server: &str, options: &ImportOptions) -> anyhow::Result<Self> {
        let random = getrandom::u64().map_err(|error| {
            anyhow!("cannot get random numbers from the operating system: {error}")
        })?;

        Ok(Self {
            format: FORMAT,
            idempotency_prefix: format!("import-{random:016x}"),
            server: server.to_owned(),
            with_metadata: options.with_metadata,
            key_prefix: options.rows.prefix().to_owned(),
            encoding: options.encoding.name().to_owned(),
            first_batch: None,
            last_batch: None,
            unconfirmed_since: None,
            applied_revision: 0,
            totals: ImportTotals::default(),
            rejected: 0,
            skipped_lines: None,
            collections: SkippedCollections::default(),
        })
    }

    /// Loads the state of an interrupted import, if there is one.
    pub(super) fn load(file: &ResumeFile) -> anyhow::Result<Option<Self>> {
        file.load(FORMAT, "without --resume")
    }

    pub(super) fn save(&self, file: &ResumeFile) -> anyhow::Result<()> {
        file.replace(self).with_context(|| {
            format!("cannot write {}; specify a writable file with --state", file.path().display())
        })
    }

    /// Returns the offset in the decoded input at which the next batch starts.
    pub(super) const fn offset(&self) -> u64 {
        match &self.last_batch {
            Some(last_batch) => last_batch.to,
            None => 0,
        }
    }

    /// Records that this range, and everything before it, is stored.
    pub(super) fn mark_stored(&mut self, range: InputRange, totals: ImportTotals, rejected: u64) {
        self.first_batch.get_or_insert_with(|| range.clone());
        self.last_batch = Some(range);
        self.totals = totals;
        self.rejected += rejected;
        self.skipped_lines = None;
    }

    /// Records that the server rejected these lines of a batch, so that they are skipped from now
    /// on.
    ///
    /// Save the state before the remaining lines are sent. If the response is lost, a resumed
    /// import must repeat that request exactly, or the server would not recognize it as a retry.
    pub(super) fn skip_lines(&mut self, batch: &InputRange, lines: impl Iterator<Item = u64>) {
        let mut skipped_lines = match self.skipped_lines.take() {
            Some(skipped) if skipped.batch == *batch => skipped.lines,
            _ => Vec::new(),
        };
        skipped_lines.extend(lines);
        self.skipped_lines = Some(SkippedLines { batch: batch.clone(), lines: skipped_lines });
    }

    /// Returns the lines of a batch that must be skipped.
    pub(super) fn skipped_lines(&self, batch: &InputRange) -> Vec<u64> {
        match &self.skipped_lines {
            Some(skipped) if skipped.batch == *batch => skipped.lines.clone(),
            _ => Vec::new(),
        }
    }

    /// Returns the totals as read from the input, without accounting for rejections by the server.
    pub(super) const fn input_totals(&self) -> ImportTotals {
        self.totals
    }

    /// Returns the totals, counting entries that the server rejected as skipped.
    pub(super) fn totals(&self) -> ImportTotals {
        let ImportTotals { entries, skipped, .. } = self.totals;
        ImportTotals {
            entries: entries.saturating_sub(self.rejected),
            skipped: skipped + self.rejected,
            ..self.totals
        }
    }

    /// Whether entries are restored with their metadata.
    pub(super) const fn restores_metadata(&self) -> bool {
        self.with_metadata
    }

    /// Checks that the import is resumed with the same server, and with the same options that
    /// decide what is stored.
    pub(super) fn check(&self, server: &str, options: &ImportOptions) -> anyhow::Result<()> {
        ensure!(
            self.encoding == options.encoding.name(),
            "the interrupted import used --encoding {}; resume it the same way, or start over \
             without --resume",
            self.encoding
        );
        ensure!(
            self.key_prefix == options.rows.prefix(),
            "the interrupted import used --prefix {:?}; resume it the same way, or start over \
             without --resume",
            self.key_prefix
        );
        ensure!(
            self.server == server,
            "the interrupted import used the server {}, not {server}; resume with that server, or \
             start over without --resume",
            self.server
        );
        ensure!(
            self.with_metadata == options.with_metadata,
            "the interrupted import ran {} --with-metadata; resume it the same way, or start over \
             without --resume",
            if self.with_metadata { "with" } else { "without" }
        );
        Ok(())
    }

    /// Checks that the server still remembers the batches that the import would send again.
    pub(super) fn check_age(&self, now: Timestamp) -> anyhow::Result<()> {
        let Some(since) = self.unconfirmed_since else { return Ok(()) };

        let safe_seconds = IDEMPOTENCY_KEPT_SECONDS - RESUME_MARGIN_SECONDS;
        ensure!(
            now < Timestamp::from_micros(since).plus_seconds(safe_seconds),
            "the import was interrupted more than {} hours ago, so the server may have forgotten \
             its last batches and would store them twice; start over without --resume",
            safe_seconds / 3600
        );
        Ok(())
    }

    /// Advances the input to the saved offset, and verifies that the first and last stored ranges
    /// are unchanged.
    pub(super) fn seek_to_offset(&self, input: &mut ImportInput) -> anyhow::Result<()> {
        let (Some(first_batch), Some(last_batch)) = (&self.first_batch, &self.last_batch) else {
            return Ok(());
        };

        let mut is_unchanged = next_bytes_match(input, first_batch)?;
        let has_several_batches = last_batch.from >= first_batch.to;
        if is_unchanged && has_several_batches {
            input.skip(last_batch.from - first_batch.to)?;
            is_unchanged = next_bytes_match(input, last_batch)?;
        }

        ensure!(
            is_unchanged,
            "the input differs from that of the interrupted import; start over without --resume"
        );
        Ok(())
    }
}

fn next_bytes_match(input: &mut ImportInput, range: &InputRange) -> io::Result<bool> {
    // Only a corrupt state file has a range that ends before its start.
    let Some(length) = range.to.checked_sub(range.from) else { return Ok(false) };

    let (hash, is_complete) = input.hash(length)?;
    Ok(is_complete && hash.to_hex().as_str() == range.blake3)
}
