//! Handles SIGHUP by shutting down a server whose terminal was closed. In all other cases, SIGHUP
//! only reloads files (see `reload.rs`).

use std::fs::{self, File};

use tokio::signal::unix::{Signal, SignalKind, signal};

/// The bit for SIGHUP in the signal masks of `/proc/self/status`.
const SIGHUP_BIT: u64 = 1;

/// A registered SIGHUP handler. Without it, the signal would terminate the process.
pub(crate) struct SighupHandler {
    signal: Signal,
    /// Whether the server should exit when its terminal closes. This is true if it has a terminal
    /// and was not started with `nohup`.
    exits_with_terminal: bool,
}

impl SighupHandler {
    pub(crate) fn register() -> std::io::Result<Self> {
        // Check this first, because registering a handler clears the "ignored" disposition.
        let exits_with_terminal = has_terminal() && !is_ignored();
        Ok(Self { signal: signal(SignalKind::hangup())?, exits_with_terminal })
    }

    /// Waits for a SIGHUP that was caused by closing the terminal.
    pub(crate) async fn terminal_closed(&mut self) {
        loop {
            // The signal stream never ends, so the result can be ignored.
            let _ = self.signal.recv().await;
            if self.exits_with_terminal && !has_terminal() {
                return;
            }
        }
    }
}

/// Returns whether this process still has a controlling terminal.
fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}

/// Returns whether this process was started with SIGHUP ignored.
fn is_ignored() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    ignored.is_some_and(|signals| signals & SIGHUP_BIT != 0)
}
