//! The saved state of an export, which records its parameters and progress so that an interrupted
//! export can be resumed.
//!
//! The keys of the deferred collections are in a separate file (`deferred_keys.rs`).

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use kvstore_types::Key;
use serde::{Deserialize, Serialize};

use crate::{amount::ProgressAmount, resume_file::ResumeFile};

const FORMAT: u32 = 4;

/// Everything that is needed to resume an export.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ExportState {
    format: u32,
    pub(super) plan: ExportPlan,
    /// Whether the finished export may replace an existing file.
    pub(super) replaces: bool,
    pub(super) reached: ExportCheckpoint,
}

/// The server, key range and format of an export. Two exports with the same plan produce the same
/// output if the data does not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ExportPlan {
    pub(super) server: String,
    pub(super) prefix: Option<String>,
    pub(super) start: Option<String>,
    pub(super) end: Option<String>,
    pub(super) with_metadata: bool,
    /// `none`, `gzip` or `zstd`.
    pub(super) compression: String,
    /// Whether the format is CSV.
    pub(super) is_table: bool,
    /// The formatting options, in command-line syntax.
    pub(super) layout: String,
    /// Whether each page is read with its own request. Only such an export continues where it stopped.
    pub(super) allows_changes: bool,
}

/// The progress of an export, covering only completely written chunks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ExportCheckpoint {
    pub(super) entries: u64,
    /// The number of bytes written, before compression.
    pub(super) bytes: u64,
    /// The length of the file.
    pub(super) file_bytes: u64,
    /// The key of the last line.
    pub(super) last_key: Option<String>,
    /// The document fields in the CSV header, if `--columns` is set.
    pub(super) columns: Option<Vec<String>>,
    /// The length of the file of deferred keys (see `deferred_keys.rs`).
    pub(super) deferred_end: u64,
    /// The offset of the first deferred key whose collection has not been written.
    pub(super) deferred_next: u64,
    /// A description of each kind of readable data that has been left out.
    pub(super) losses: BTreeSet<String>,
    /// Whether unreadable data has been left out.
    pub(super) has_skipped: bool,
    /// Whether the file has the libraries of Redis functions, which are its last lines.
    pub(super) has_written_libraries: bool,
}

impl ExportCheckpoint {
    pub(super) const fn amount(&self) -> ProgressAmount {
        ProgressAmount { entries: self.entries, bytes: self.bytes }
    }

    /// Returns the key after which the export resumes.
    pub(super) fn resume_key(&self) -> anyhow::Result<Option<Key>> {
        self.last_key
            .as_deref()
            .map(|key| {
                Key::new(key).context("the export state is corrupt; start over with --force")
            })
            .transpose()
    }
}

impl ExportState {
    /// Returns the state of a new export that must not replace an existing file.
    pub(super) fn new(plan: ExportPlan) -> Self {
        Self { format: FORMAT, plan, replaces: false, reached: ExportCheckpoint::default() }
    }

    /// Returns the state of a new export that may replace an existing file.
    pub(super) fn replacing(plan: ExportPlan) -> Self {
        Self { replaces: true, ..Self::new(plan) }
    }

    /// Returns this state with a later checkpoint.
    pub(super) fn advanced_to(&self, reached: ExportCheckpoint) -> Self {
        Self { format: FORMAT, plan: self.plan.clone(), replaces: self.replaces, reached }
    }

    /// Loads the state of an interrupted export, if there is one.
    pub(super) fn load(file: &ResumeFile) -> anyhow::Result<Option<Self>> {
        file.load(FORMAT, "with --force instead of --resume")
    }

    /// Checks that the plan is unchanged, so that the file does not mix the output of different
    /// exports.
    pub(super) fn check(&self, plan: &ExportPlan) -> anyhow::Result<()> {
        ensure!(
            self.plan == *plan,
            "the interrupted export used {}, but this one uses {}; resume with the original \
             options, or start over with --force instead of --resume",
            self.plan,
            plan
        );
        Ok(())
    }
}

impl std::fmt::Display for ExportPlan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.server)?;
        for (flag, value) in
            [("--prefix", &self.prefix), ("--start", &self.start), ("--end", &self.end)]
        {
            if let Some(value) = value {
                write!(f, " {flag} {value:?}")?;
            }
        }

        if self.with_metadata {
            f.write_str(" --with-metadata")?;
        }
        if self.is_table {
            f.write_str(" --format csv")?;
        }
        f.write_str(&self.layout)?;
        if self.allows_changes {
            f.write_str(" --allow-changes")?;
        }
        if self.compression != "none" {
            write!(f, ", with {}", self.compression)?;
        }
        Ok(())
    }
}
