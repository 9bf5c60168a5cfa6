//! Prints the findings and the final result of `kvstore check`.

use std::{
    fmt::Display,
    io::{self, Write},
};

use kvstore_storage::{CheckFinding, CheckObserver, CheckProgress};
use kvstore_text::escape;
use kvstore_transfer::{ProgressAmount, ProgressTotal, ProgressUnit};

use crate::{
    exit::Exit,
    terminal::{output::OutputArgs, progress::TerminalProgress, streams},
};

/// Prints each finding as soon as it is reported.
pub(super) struct FindingPrinter {
    pub(super) progress: TerminalProgress,
    pub(super) is_json: bool,
    pub(super) findings: u64,
    pub(super) processed: ProgressAmount,
    /// The first error that occurred while writing to stdout.
    output_error: Option<io::Error>,
}

impl FindingPrinter {
    pub(super) fn new(progress: TerminalProgress, output_args: &OutputArgs) -> Self {
        Self {
            progress,
            is_json: output_args.is_json(),
            findings: 0,
            processed: ProgressAmount::default(),
            output_error: None,
        }
    }

    /// Restarts the progress display for the phase that checks records.
    pub(super) fn begin_record_phase(&mut self) {
        // `CheckObserver::progress` sets the real total.
        self.progress.begin_phase(ProgressUnit::Records, ProgressTotal::Items(0));
        self.processed = ProgressAmount::default();
    }

    /// Ends the progress display, and fails if a finding or a note could not be printed.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        self.progress.end(self.processed);
        match self.output_error.take() {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// Prints a line while the progress display is hidden. The methods of `CheckObserver` cannot
    /// fail, so the first error is kept for `finish`.
    fn print_line(&mut self, line: &str) {
        let written = self.progress.printer().suspend(|| writeln!(streams::stdout(), "{line}"));
        if let Err(error) = written {
            self.output_error.get_or_insert(error);
        }
    }
}

impl CheckObserver for FindingPrinter {
    fn finding(&mut self, CheckFinding { location, key, description }: CheckFinding) {
        self.findings += 1;

        let location = escape(location.as_bytes());
        let description = escape(description.as_bytes());
        let key = key.map(|key| escape(&key));

        let line = if self.is_json {
            serde_json::json!({"finding": {"place": location, "key": key, "what": description}})
                .to_string()
        } else if let Some(key) = key {
            format!("{location} \"{key}\": {description}")
        } else {
            format!("{location}: {description}")
        };
        self.print_line(&line);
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

/// Returns the exit code of a check that ran to its end.
pub(super) fn exit_for(findings: u64) -> Exit {
    if findings == 0 { Exit::Ok } else { Exit::Corrupt }
}

/// Prints the human-readable summary line.
pub(super) fn print_summary(
    checked: &impl Display,
    findings: u64,
    read_summary: &str,
) -> io::Result<()> {
    match findings {
        0 => writeln!(streams::stdout(), "sound: {checked} ({read_summary})"),
        1 => writeln!(streams::stdout(), "DAMAGED: {checked}, 1 finding ({read_summary})"),
        _ => {
            writeln!(streams::stdout(), "DAMAGED: {checked}, {findings} findings ({read_summary})")
        }
    }
}
