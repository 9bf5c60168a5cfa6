//! Handles SIGINT and SIGTERM during a benchmark. The first signal stops the work gracefully, after
//! which the records are still deleted. The second signal skips all remaining work.

use anyhow::Context;
use tokio_util::sync::CancellationToken;

use crate::{
    error::FatalError, exit::Exit, serve::shutdown::ShutdownSignals, terminal::output::warn,
};

pub(super) struct BenchSignals {
    signals: ShutdownSignals,
    state: SignalState,
    /// Tells the load phase and the workload to stop.
    stop: CancellationToken,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SignalState {
    Running,
    /// One signal has arrived.
    Stopping,
    /// Two signals have arrived.
    Aborted,
}

impl BenchSignals {
    pub(super) fn register() -> anyhow::Result<Self> {
        let signals = ShutdownSignals::register().context("failed to register signal handlers")?;
        Ok(Self { signals, state: SignalState::Running, stop: CancellationToken::new() })
    }

    /// Returns a token that the first signal cancels.
    pub(super) fn stop_token(&self) -> CancellationToken {
        self.stop.clone()
    }

    pub(super) fn is_interrupted(&self) -> bool {
        self.state != SignalState::Running
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.state == SignalState::Aborted
    }

    /// Awaits `work`, which must end by itself once the stop token is canceled. Fails after the
    /// second signal.
    pub(super) async fn run_stoppable<T>(
        &mut self,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        tokio::pin!(work);
        loop {
            tokio::select! {
                biased;
                _ = self.signals.next() => self.handle_signal()?,
                done = &mut work => return done,
            }
        }
    }

    fn handle_signal(&mut self) -> anyhow::Result<()> {
        if self.is_interrupted() {
            self.state = SignalState::Aborted;
            return Err(FatalError::new(Exit::Interrupted, "aborted by a second signal").into());
        }

        self.begin_stopping();
        warn("stopping; send a second signal to skip the cleanup")?;
        Ok(())
    }

    /// Awaits the deletion of the records. Any signal abandons it and leaves some records behind.
    pub(super) async fn run_cleanup(
        &mut self,
        cleanup: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        tokio::select! {
            result = cleanup => result,
            _ = self.signals.next() => {
                self.begin_stopping();
                Err(FatalError::new(Exit::Interrupted, "interrupted while deleting").into())
            }
        }
    }

    fn begin_stopping(&mut self) {
        self.state = SignalState::Stopping;
        self.stop.cancel();
    }
}
