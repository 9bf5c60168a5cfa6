//! Reports the progress of a long-running command on stderr, as a progress bar on a terminal or as
//! one JSON line per second.

mod draw;
mod json_line;
mod measurement;
mod printer;

use std::time::{Duration, Instant};

use clap::ValueEnum;
use indicatif::ProgressBar;
use kvstore_transfer::{ProgressAmount, ProgressTotal, ProgressUnit};

pub(crate) use self::printer::StatusPrinter;
use self::{json_line::ProgressLine, measurement::Measurement};

/// The interval between JSON progress lines.
const JSON_LINE_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum interval between redraws of the progress bar.
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

/// How a command reports its progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ProgressMode {
    /// Show a progress bar if stderr is a terminal
    Auto,
    /// Write one line of JSON per second to stderr
    Json,
    /// Do not report progress
    None,
}

pub(crate) struct TerminalProgress {
    printer: StatusPrinter,
    unit: ProgressUnit,
    total: ProgressTotal,
    started: Instant,
    /// The amount that was already complete at the start. A resumed transfer excludes it from the
    /// rate.
    done_before_start: ProgressAmount,
    /// When the last JSON progress line was due.
    last_line: Instant,
    /// When the bar was last drawn, or `None` before it is first drawn.
    last_frame: Option<Instant>,
}

impl TerminalProgress {
    pub(crate) fn start(mode: ProgressMode, unit: ProgressUnit, total: ProgressTotal) -> Self {
        Self::resume(mode, unit, total, ProgressAmount::default())
    }

    /// Like [`Self::start`], for work of which an earlier run has done a part.
    pub(crate) fn resume(
        mode: ProgressMode,
        unit: ProgressUnit,
        total: ProgressTotal,
        done_before_start: ProgressAmount,
    ) -> Self {
        let bar = if mode == ProgressMode::Auto {
            ProgressBar::no_length()
        } else {
            ProgressBar::hidden()
        };

        let now = Instant::now();
        Self {
            printer: StatusPrinter { is_json: mode == ProgressMode::Json, bar },
            unit,
            total,
            started: now,
            done_before_start,
            last_line: now,
            last_frame: None,
        }
    }

    /// Sets or corrects the total amount of work.
    pub(crate) fn set_total(&mut self, total: ProgressTotal) {
        self.total = total;
    }

    /// Starts a new phase and resets the rate.
    pub(crate) fn begin_phase(&mut self, unit: ProgressUnit, total: ProgressTotal) {
        self.unit = unit;
        self.total = total;
        self.started = Instant::now();
        self.done_before_start = ProgressAmount::default();
    }

    /// Records the current progress. Call this at least once a second. More frequent calls are
    /// throttled.
    pub(crate) fn update(&mut self, amount: ProgressAmount) {
        let is_redraw_due = self.last_frame.is_none_or(|last| last.elapsed() >= REDRAW_INTERVAL);
        if is_redraw_due && !self.printer.bar.is_hidden() {
            self.last_frame = Some(Instant::now());
            draw::draw_bar(&self.printer.bar, &self.measure(amount));
        }

        if self.last_line.elapsed() >= JSON_LINE_INTERVAL {
            self.last_line = Instant::now();
            self.print_json_line("progress", amount);
        }
    }

    /// Ends the progress display, whether or not the work succeeded.
    pub(crate) fn end(&mut self, amount: ProgressAmount) {
        self.printer.bar.finish_and_clear();
        self.print_json_line("end", amount);
    }

    /// Returns a handle for printing messages while the progress is displayed.
    pub(crate) fn printer(&self) -> StatusPrinter {
        self.printer.clone()
    }

    fn print_json_line(&self, event: &str, amount: ProgressAmount) {
        if self.printer.is_json {
            self.printer.json(&ProgressLine::new(event, &self.measure(amount)));
        }
    }

    fn measure(&self, done: ProgressAmount) -> Measurement<'_> {
        Measurement {
            unit: self.unit,
            total: &self.total,
            done,
            done_before_start: self.done_before_start,
            elapsed: self.started.elapsed(),
        }
    }
}
