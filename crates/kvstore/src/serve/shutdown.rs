//! Handles shutdown signals. The first signal starts a graceful shutdown, and the second one exits
//! immediately.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::{
    exit::{self, Exit},
    serve::{hangup::SighupHandler, log_writer},
};

/// Signals within this interval count as one, because `timeout` and similar tools signal both the
/// process and its process group.
const SIGNAL_DEBOUNCE: Duration = Duration::from_millis(500);
/// How long a step of the startup may continue after a signal.
const STARTUP_GRACE_PERIOD: Duration = Duration::from_millis(500);

const CTRL_C: &str = "SIGINT";

/// Tells the server that it must stop, and why. Clones share their state.
#[derive(Clone, Default)]
pub(super) struct Shutdown {
    pub(super) requested: CancellationToken,
    is_ctrl_c: Arc<AtomicBool>,
}

impl Shutdown {
    /// Returns whether the signal was SIGINT. It comes from a person who is waiting at a terminal,
    /// whereas service managers send SIGTERM.
    pub(super) fn is_ctrl_c(&self) -> bool {
        self.is_ctrl_c.load(Ordering::Acquire)
    }

    fn request(&self, signal_name: &str) {
        self.is_ctrl_c.store(signal_name == CTRL_C, Ordering::Release);
        self.requested.cancel();
    }
}

/// Registered handlers for SIGTERM and SIGINT. No signal is lost after registration.
pub(crate) struct ShutdownSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl ShutdownSignals {
    pub(crate) fn register() -> std::io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for a signal and returns its name.
    pub(crate) async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => CTRL_C,
        }
    }

    /// Requests `shutdown` on the first signal or when the terminal closes, and exits the process
    /// on the second signal.
    pub(super) async fn watch(mut self, mut hangup: SighupHandler, shutdown: Shutdown) {
        let name = tokio::select! {
            name = self.next() => name,
            () = hangup.terminal_closed() => "SIGHUP",
        };
        tracing::info!(signal = name, "shutting down; send a second signal to exit immediately");
        shutdown.request(name);

        let second_name = self.next_after_debounce().await;
        log_writer::write(
            format!("received a second signal ({second_name}); exiting immediately\n").as_bytes(),
        );
        exit::now(Exit::Interrupted)
    }

    /// Like [`Self::next`], but ignores the signals that arrive within [`SIGNAL_DEBOUNCE`].
    async fn next_after_debounce(&mut self) -> &'static str {
        let started = Instant::now();
        loop {
            let name = self.next().await;
            if started.elapsed() > SIGNAL_DEBOUNCE {
                return name;
            }
        }
    }
}

/// Runs a step of the startup that can take long, such as a recovery or a connection attempt. If
/// the step does not finish soon after a signal, the process exits. Abandoning the step is as safe
/// as a crash, and no client is waiting yet.
pub(super) async fn exit_if_interrupted<T>(
    shutdown: &Shutdown,
    step: impl Future<Output = T>,
) -> T {
    let overdue = async {
        shutdown.requested.cancelled().await;
        tokio::time::sleep(STARTUP_GRACE_PERIOD).await;
    };
    tokio::select! {
        result = step => result,
        () = overdue => {
            tracing::info!("stopped during startup");
            exit::now(Exit::Ok)
        }
    }
}
