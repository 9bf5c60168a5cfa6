//! SIGHUP: it ends a server whose terminal was closed. At any other it asks for files to be read again, see `reload.rs`.

use std::fs::{self, File};

use tokio::signal::unix::{Signal, SignalKind, signal};

/// The signal, registered: without that it would end the process.
pub(crate) struct Hangup {
    signal: Signal,
    /// Whether the server ends with its terminal: it has one, and was not started by `nohup`.
    exits_with_terminal: bool,
}

impl Hangup {
    pub(crate) fn register() -> std::io::Result<Self> {
        // Asked before, since registering undoes it.
        let exits_with_terminal = has_terminal() && !is_ignored();
        Ok(Self { signal: signal(SignalKind::hangup())?, exits_with_terminal })
    }

    /// Waits until the signal comes since the terminal was closed.
    pub(crate) async fn terminal_closed(&mut self) {
        loop {
            // It never ends.
            let _ = self.signal.recv().await;
            if self.exits_with_terminal && !has_terminal() {
                return;
            }
        }
    }
}

/// Whether this process has a controlling terminal that is still there.
fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}

/// Whether SIGHUP was to be ignored when this process was started.
fn is_ignored() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    ignored.is_some_and(|signals| signals & 1 != 0)
}
