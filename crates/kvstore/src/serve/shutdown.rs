//! Signals: the first asks for an orderly shutdown, the second ends the process at once.

use std::time::{Duration, Instant};

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::{
    exit::{self, Exit},
    serve::{hangup::Hangup, log_writer},
};

/// Signals within this time are one: `timeout` and others signal the process, and then its group.
const SIGNAL_DEBOUNCE: Duration = Duration::from_millis(500);

/// Both signals, registered: none is lost from here on.
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    pub(crate) fn register() -> std::io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for a signal and says which it was.
    pub(crate) async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }

    /// Cancels the token at the first signal, or once the terminal is closed, and exits at the second signal.
    pub(crate) async fn watch(mut self, mut hangup: Hangup, shutdown: CancellationToken) {
        let name = tokio::select! {
            name = self.next() => name,
            () = hangup.terminal_closed() => "SIGHUP",
        };
        tracing::info!(signal = name, "shutting down; a second signal ends the process at once");
        shutdown.cancel();
        let first = Instant::now();
        let name = loop {
            let name = self.next().await;
            if first.elapsed() > SIGNAL_DEBOUNCE {
                break name;
            }
        };
        log_writer::write(format!("second signal ({name}): exiting at once\n").as_bytes());
        exit::now(Exit::Interrupted)
    }
}
