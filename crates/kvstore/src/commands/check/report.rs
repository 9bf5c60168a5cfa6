//! Prints the findings and the final result of `kvstore check`.

use std::{
    fmt::Display,
    io::{self, Write},
};

use kvstore_storage::{CheckFinding, CheckObserver, CheckProgress};
use kvstore_text::escape;
use kvstore_transfer::{ProgressAmount, ProgressTotal};

use crate::terminal::progress::TerminalProgress;

/// Prints each finding as soon as it is reported.
pub(super) struct FindingPrinter {
    pub(super) progress: TerminalProgress,
    pub(super) is_json: bool,
    pub(super) findings: u64,
    pub(super) processed: ProgressAmount,
    /// The first error that occurred while writing to stdout.
    pub(super) output_error: Option<io::Error>,
}

impl FindingPrinter {
    fn print_line(&mut self, line: &str) {
        if let Err(error) = self.progress.printer().suspend(|| writeln!(io::stdout(), "{line}")) {
            self.output_error.get_or_insert(error);
        }
    }
}

impl CheckObserver for FindingPrinter {
    fn finding(&mut self, CheckFinding { location: place, key, description }: CheckFinding) {
        self.findings += 1;
        let (place, description) = (escape(place.as_bytes()), escape(description.as_bytes()));
        let key = key.map(|key| escape(&key));
        if self.is_json {
            self.print_line(
                &serde_json::json!({"finding": {"place": place, "key": key, "what": description}})
                    .to_string(),
            );
            return;
        }
        let key = key.map_or(String::new(), |key| format!(" \"{key}\""));
        self.print_line(&format!("{place}{key}: {description}"));
    }

    fn note(&mut self, note: String) {
        let note = escape(note.as_bytes());
        let line = if self.is_json {
            serde_json::json!({"note": note}).to_string()
        } else {
            format!("note: {note}")
        };
        self.print_line(&line);
    }

    fn progress(&mut self, progress: CheckProgress) {
        self.processed = ProgressAmount { entries: progress.items, bytes: progress.bytes };
        self.progress.set_total(ProgressTotal::Items(progress.items_expected));
        self.progress.update(self.processed);
    }
}

/// Prints the human-readable summary line.
pub(super) fn print_summary(
    checked: &impl Display,
    findings: u64,
    read_summary: &str,
) -> io::Result<()> {
    match findings {
        0 => writeln!(io::stdout(), "sound: {checked} ({read_summary})"),
        1 => writeln!(io::stdout(), "DAMAGED: {checked}, 1 finding ({read_summary})"),
        _ => writeln!(io::stdout(), "DAMAGED: {checked}, {findings} findings ({read_summary})"),
    }
}
