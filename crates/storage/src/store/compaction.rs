//! Reports the progress of a compaction that an operator has requested.

use tokio::sync::watch;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CompactionError {
    #[error(
        "there is not enough free disk space to compact the data; delete more keys or free up \
         disk space"
    )]
    NoRoom,
    #[error("a backup or snapshot is using the data files; try again when it has finished")]
    CheckpointInUse,
    #[error("the compaction was interrupted because the store was closed")]
    Interrupted,
    #[error("the compaction is incomplete: {0}")]
    Damaged(String),
    #[error("the compaction failed: {0}")]
    Failed(String),
}

#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct CompactionProgress {
    /// How much of `total_bytes` has been processed.
    pub done_bytes: u64,
    /// The size of the data to process, or 0 until it is known.
    pub total_bytes: u64,
    /// The result, or `None` while the compaction is running.
    pub result: Option<Result<(), CompactionError>>,
}

/// Publishes the progress of one compaction. Dropping it early reports an interruption.
pub struct CompactionReporter(watch::Sender<CompactionProgress>);

impl CompactionReporter {
    #[must_use]
    pub fn channel() -> (Self, watch::Receiver<CompactionProgress>) {
        let (sender, receiver) = watch::channel(CompactionProgress::default());
        (Self(sender), receiver)
    }

    pub fn set_total(&self, bytes: u64) {
        self.0.send_modify(|progress| progress.total_bytes = bytes);
    }

    pub fn advance(&self, bytes: u64) {
        self.0.send_modify(|progress| {
            progress.done_bytes = (progress.done_bytes + bytes).min(progress.total_bytes);
        });
    }

    pub fn finish(self, result: Result<(), CompactionError>) {
        self.0.send_modify(|progress| {
            if result.is_ok() {
                progress.done_bytes = progress.total_bytes;
            }
            progress.result = Some(result);
        });
    }
}

impl Drop for CompactionReporter {
    fn drop(&mut self) {
        self.0.send_modify(|progress| {
            progress.result.get_or_insert(Err(CompactionError::Interrupted));
        });
    }
}
