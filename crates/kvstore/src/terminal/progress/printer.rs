//! Prints messages to stderr while a command reports its progress.

use std::io::{self, Write};

use indicatif::ProgressBar;
use kvstore_text::escape_json;
use serde::Serialize;

use crate::terminal::escapes::escape_for_terminal;

/// Prints messages to stderr without disturbing the progress bar, or as JSON lines in JSON mode.
#[derive(Clone)]
pub(crate) struct StatusPrinter {
    pub(super) is_json: bool,
    pub(super) bar: ProgressBar,
}

#[derive(Serialize)]
struct MessageLine<'a> {
    event: &'a str,
    text: &'a str,
}

impl StatusPrinter {
    pub(crate) fn print(&self, text: &str) {
        if self.is_json {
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

    pub(super) fn json(&self, line: &impl Serialize) {
        if let Ok(text) = serde_json::to_string(line) {
            let _ = io::stderr().write_all((escape_json(&text) + "\n").as_bytes());
        }
    }
}
