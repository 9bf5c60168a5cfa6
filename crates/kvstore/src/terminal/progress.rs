//! Reports the progress of a long-running command on stderr, as a progress bar on a terminal or as
//! one JSON line per second.
//!
//! A `ProgressAmount` counts the bytes and items that are done. Its field `entries` holds the
//! items, which the `ProgressUnit` labels as entries or records, or hides. The `ProgressTotal`
//! decides what the percentage and the remaining time are based on: bytes, items, or the keys of
//! the source, which `ProgressTotal::Keys` counts separately.

use std::{
    io::{self, Write},
    time::{Duration, Instant},
};

use clap::ValueEnum;
use indicatif::{HumanBytes, HumanCount, HumanDuration, ProgressBar};
use kvstore_text::escape_json;
use kvstore_transfer::{ProgressAmount, ProgressTotal, ProgressUnit};
use serde::Serialize;

use super::{bar, escapes::escape_for_terminal};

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
    initial: ProgressAmount,
    /// When the last JSON progress line was due.
    last_line: Instant,
    /// When the bar was last drawn, or `None` before it is first drawn.
    last_frame: Option<Instant>,
}

/// The average rates since the start of the current phase.
struct Rates {
    items_per_second: u64,
    bytes_per_second: u64,
}

/// A JSON progress line. Fields that do not apply are omitted.
#[derive(Default, Serialize)]
struct ProgressLine<'a> {
    event: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    entries: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    records: Option<u64>,
    bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes_total: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    keys_total: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    records_total: Option<u64>,
    seconds: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    entries_per_second: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    records_per_second: Option<u64>,
    bytes_per_second: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    seconds_left: Option<u64>,
}

impl TerminalProgress {
    pub(crate) fn start(
        mode: ProgressMode,
        unit: ProgressUnit,
        total: ProgressTotal,
        initial: ProgressAmount,
    ) -> Self {
        let bar = if mode == ProgressMode::Auto {
            ProgressBar::no_length()
        } else {
            ProgressBar::hidden()
        };

        let now = Instant::now();
        Self {
            printer: StatusPrinter { mode, bar },
            unit,
            total,
            started: now,
            initial,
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
        self.initial = ProgressAmount::default();
    }

    /// Records the current progress. Call this at least once a second. More frequent calls are
    /// throttled.
    pub(crate) fn update(&mut self, amount: ProgressAmount) {
        let is_redraw_due = self.last_frame.is_none_or(|last| last.elapsed() >= REDRAW_INTERVAL);
        if is_redraw_due && !self.printer.bar.is_hidden() {
            self.last_frame = Some(Instant::now());
            self.draw(amount);
        }

        if self.last_line.elapsed() >= JSON_LINE_INTERVAL {
            self.last_line = Instant::now();
            self.print_json_line("progress", amount);
        }
    }

    fn draw(&self, amount: ProgressAmount) {
        let message = self.bar_message(amount);
        let completion = self.total.completed_and_total(amount);
        let template = match completion {
            Some(_) => "{bar:10} {percent:>3} %  {wide_msg} ",
            None => "{wide_msg} ",
        };
        let (done, total_count) = completion.unwrap_or_default();

        let bar = &self.printer.bar;
        bar.set_style(bar::style(template));
        bar.update(|state| {
            state.set_len(total_count);
            state.set_pos(done);
        });
        bar.set_message(message);
    }

    /// Returns the text next to the bar. The most important information comes first, because a
    /// narrow terminal truncates the message.
    fn bar_message(&self, amount: ProgressAmount) -> String {
        let elapsed = self.started.elapsed();
        let completion = self.total.completed_and_total(amount);
        let rates = self.rates(amount, elapsed);

        let is_total_known = completion.is_some();
        let time = if let Some(left) = self.seconds_left(amount, elapsed) {
            format!("{:#} left", HumanDuration(Duration::from_secs(left)))
        } else if is_total_known {
            "? left".to_owned()
        } else {
            format!("{:#}", HumanDuration(elapsed))
        };

        let bytes = HumanBytes(amount.bytes);
        let volume = match (&self.total, completion) {
            (ProgressTotal::Bytes(total_count), _) => {
                format!("{bytes}/{}", HumanBytes(*total_count))
            }
            (ProgressTotal::Keys { .. }, Some((done, total_count))) => {
                format!("{}/{} keys", HumanCount(done), HumanCount(total_count))
            }
            _ => bytes.to_string(),
        };

        let mut parts = vec![time, volume];
        if let Some(unit) = self.unit.name() {
            parts.push(format!("{} {unit}", HumanCount(amount.entries)));
            parts.push(format!("{}/s", HumanCount(rates.items_per_second)));
        }
        parts.push(format!("{}/s", HumanBytes(rates.bytes_per_second)));
        parts.join("  ")
    }

    fn rates(&self, amount: ProgressAmount, elapsed: Duration) -> Rates {
        let items = amount.entries.saturating_sub(self.initial.entries);
        let bytes = amount.bytes.saturating_sub(self.initial.bytes);
        Rates {
            items_per_second: per_second(items, elapsed),
            bytes_per_second: per_second(bytes, elapsed),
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
        if self.printer.mode != ProgressMode::Json {
            return;
        }

        let elapsed = self.started.elapsed();
        let rates = self.rates(amount, elapsed);
        let mut line = ProgressLine {
            event,
            bytes: amount.bytes,
            seconds: (elapsed.as_secs_f64() * 1000.0).round() / 1000.0,
            bytes_per_second: rates.bytes_per_second,
            seconds_left: self.seconds_left(amount, elapsed),
            ..ProgressLine::default()
        };

        if self.unit == ProgressUnit::Entries {
            line.entries = Some(amount.entries);
            line.entries_per_second = Some(rates.items_per_second);
        } else if self.unit == ProgressUnit::Records {
            line.records = Some(amount.entries);
            line.records_per_second = Some(rates.items_per_second);
        }

        let (done, total_count) = self.total.completed_and_total(amount).unzip();
        match self.total {
            ProgressTotal::Bytes(bytes) => line.bytes_total = Some(bytes),
            ProgressTotal::Keys { .. } => {
                line.keys = done;
                line.keys_total = total_count;
            }
            ProgressTotal::Items(_) => {
                if self.unit == ProgressUnit::Records {
                    line.records_total = total_count;
                }
            }
            ProgressTotal::Unknown => {}
        }

        self.printer.json(&line);
    }

    /// Estimates the remaining time from the average rate. Returns `None` if the total is unknown
    /// or there is no progress yet.
    fn seconds_left(&self, amount: ProgressAmount, elapsed: Duration) -> Option<u64> {
        let (done, total_count) = self.total.completed_and_total(amount)?;
        let initial = match self.total {
            ProgressTotal::Bytes(_) => self.initial.bytes,
            ProgressTotal::Items(_) => self.initial.entries,
            ProgressTotal::Keys { .. } | ProgressTotal::Unknown => 0,
        };

        let rate = per_second(done.saturating_sub(initial), elapsed);
        (rate > 0).then(|| total_count.saturating_sub(done).div_ceil(rate))
    }
}

fn per_second(amount: u64, elapsed: Duration) -> u64 {
    (amount as f64 / elapsed.as_secs_f64().max(0.001)) as u64
}

/// Prints messages to stderr without disturbing the progress bar, or as JSON lines in JSON mode.
#[derive(Clone)]
pub(crate) struct StatusPrinter {
    mode: ProgressMode,
    bar: ProgressBar,
}

#[derive(Serialize)]
struct MessageLine<'a> {
    event: &'a str,
    text: &'a str,
}

impl StatusPrinter {
    pub(crate) fn print(&self, text: &str) {
        if self.mode == ProgressMode::Json {
            self.json(&MessageLine { event: "message", text });
        } else {
            // Ignore a write error, because there is nowhere to report it.
            self.bar.suspend(|| drop(writeln!(io::stderr(), "{}", escape_for_terminal(text))));
        }
    }

    /// Hides the progress bar while `action` writes to the terminal.
    pub(crate) fn suspend<T>(&self, action: impl FnOnce() -> T) -> T {
        self.bar.suspend(action)
    }

    fn json(&self, line: &impl Serialize) {
        if let Ok(text) = serde_json::to_string(line) {
            let _ = io::stderr().write_all((escape_json(&text) + "\n").as_bytes());
        }
    }
}
