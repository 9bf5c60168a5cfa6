//! While an export waits for the server, this displays its progress, saves checkpoints and watches
//! for signals.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Context;
use parking_lot::Mutex;
use tokio::{
    task::{JoinHandle, spawn_blocking},
    time::Interval,
};

use super::{partial_file::PartialFile, state::ExportCheckpoint};
use crate::frontend::{Frontend, ProgressReporter, StopSignals};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// The minimum interval between two checkpoints.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

/// How a request that a signal can cancel has ended.
pub(super) enum RequestOutcome<T> {
    Finished(T),
    Interrupted,
}

pub(super) struct ExportMonitor<'a> {
    frontend: &'a dyn Frontend,
    progress: Box<dyn ProgressReporter>,
    checkpoint: Arc<Mutex<ExportCheckpoint>>,
    partial_file: Option<Arc<PartialFile>>,
    /// The background task that is saving a checkpoint, if any.
    save_task: Option<JoinHandle<anyhow::Result<()>>>,
    saved_at: Instant,
    ticks: Interval,
    /// All passes share the signals, so that a signal between two passes is not lost.
    signals: Option<Box<dyn StopSignals>>,
}

impl<'a> ExportMonitor<'a> {
    pub(super) fn new(
        frontend: &'a dyn Frontend,
        progress: Box<dyn ProgressReporter>,
        checkpoint: Arc<Mutex<ExportCheckpoint>>,
        partial_file: Option<Arc<PartialFile>>,
    ) -> Self {
        Self {
            frontend,
            progress,
            checkpoint,
            partial_file,
            save_task: None,
            saved_at: Instant::now(),
            ticks: tokio::time::interval(PROGRESS_INTERVAL),
            signals: None,
        }
    }

    /// Registers the signal handlers, unless an earlier pass has done so.
    pub(super) fn watch_signals(&mut self) -> anyhow::Result<()> {
        if self.signals.is_none() {
            let signals =
                self.frontend.register_signals().context("failed to register signal handlers")?;
            self.signals = Some(signals);
        }
        Ok(())
    }

    /// Tracks the progress until `request` finishes or a signal arrives.
    pub(super) async fn run<T>(
        &mut self,
        request: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<RequestOutcome<T>> {
        tokio::pin!(request);
        loop {
            let signals =
                self.signals.as_mut().context("internal error: signals are not watched")?;
            tokio::select! {
                response = &mut request => return response.map(RequestOutcome::Finished),
                () = signals.next() => return Ok(RequestOutcome::Interrupted),
                _ = self.ticks.tick() => self.tick().await?,
            }
        }
    }

    /// Returns whether a signal has arrived, without waiting for one.
    pub(super) async fn is_interrupted(&mut self) -> anyhow::Result<bool> {
        let brief_pause = async {
            tokio::task::yield_now().await;
            Ok(())
        };
        Ok(matches!(self.run(brief_pause).await?, RequestOutcome::Interrupted))
    }

    async fn tick(&mut self) -> anyhow::Result<()> {
        let checkpoint = self.checkpoint.lock().clone();
        self.progress.update(checkpoint.amount());

        let Some(partial_file) = self.partial_file.clone() else { return Ok(()) };
        let is_due = self.saved_at.elapsed() >= CHECKPOINT_INTERVAL;
        let is_saving = self.save_task.as_ref().is_some_and(|save_task| !save_task.is_finished());
        if !is_due || is_saving {
            return Ok(());
        }

        // The previous save has finished, so this only collects its error.
        self.wait_for_save().await?;
        self.saved_at = Instant::now();
        self.save_task = Some(spawn_blocking(move || partial_file.save_checkpoint(&checkpoint)));
        Ok(())
    }

    /// Waits for the pending checkpoint to be saved.
    async fn wait_for_save(&mut self) -> anyhow::Result<()> {
        let Some(save_task) = self.save_task.take() else { return Ok(()) };
        save_task.await.context("the thread that saves the export state failed")?
    }

    /// Finishes the progress display and returns the final checkpoint.
    pub(super) async fn end(mut self) -> ExportCheckpoint {
        // Ignore a failed checkpoint, because the caller saves another one if the export is
        // incomplete.
        let _ = self.wait_for_save().await;
        let checkpoint: ExportCheckpoint = self.checkpoint.lock().clone();
        self.progress.end(checkpoint.amount());
        checkpoint
    }
}
