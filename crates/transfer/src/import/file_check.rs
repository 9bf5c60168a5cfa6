//! Reads a regular file to its end before any of it is stored, so that a mistake in the file leaves the
//! store unchanged. A pipe can only be read once, and is stored as it arrives.

use anyhow::{Context, bail, ensure};
use kvstore_client::Client;
use tokio::sync::mpsc::Receiver;

use super::{
    batch::ReaderMessage, input::nothing_stored, options::ImportOptions,
    oversized_values::oversized_values, reader_queue::ReaderQueue, source::ImportSource,
};
use crate::{amount::ProgressTotal, frontend::MessageSink, limits::IMPORT_ERRORS_SHOWN_MAX};

/// The check of a larger file takes long enough to be announced.
const SILENT_BYTES_MAX: u64 = 256 << 20;

/// The server for which a file is checked.
pub(super) struct Destination<'a> {
    pub(super) client: &'a Client,
    /// `None` if the server has not reported its limit.
    pub(super) value_bytes_max: Option<usize>,
}

impl ImportOptions {
    /// Fails if the source is a regular file that the import could not store as the options demand.
    pub(super) async fn check_file(
        &self,
        source: &ImportSource,
        destination: Destination<'_>,
        messages: &dyn MessageSink,
    ) -> anyhow::Result<()> {
        let ProgressTotal::Bytes(bytes) = source.total() else { return Ok(()) };
        if bytes > SILENT_BYTES_MAX {
            messages.show("checking the whole file before storing it");
        }

        let copy = source.reopen()?;
        let (sender, receiver) = ReaderQueue::new();
        let batcher = self.batcher(sender, self.batcher_settings(&copy), &copy);
        copy.start_check(self.with_metadata, self.rows.clone(), destination.client, batcher)?;

        // With `--skip-invalid`, the server decides which values are too large.
        let value_bytes_max = if self.skip_invalid { None } else { destination.value_bytes_max };
        self.judge(receiver, value_bytes_max, messages).await.map_err(nothing_stored)
    }

    /// Discards the batches and the warnings, which the import produces again.
    async fn judge(
        &self,
        mut reader: Receiver<ReaderMessage>,
        value_bytes_max: Option<usize>,
        messages: &dyn MessageSink,
    ) -> anyhow::Result<()> {
        let mut errors_shown = 0;

        let totals = loop {
            match reader.recv().await.context("the thread that reads the input exited")? {
                ReaderMessage::ImportBatch(batch) => {
                    if let Some(limit) = value_bytes_max
                        && let Some(value) = oversized_values(&batch, limit).next()
                    {
                        bail!("{}, or skip invalid entries with --skip-invalid", value.message);
                    }
                }
                ReaderMessage::Invalid { location, reason } => {
                    if !self.skip_invalid && errors_shown < IMPORT_ERRORS_SHOWN_MAX {
                        errors_shown += 1;
                        messages.show(&format!("{location}: {reason}"));
                    }
                }
                ReaderMessage::Note(_) => {}
                ReaderMessage::Barrier(reply) => reply.send(()).unwrap_or_default(),
                ReaderMessage::End(result) => break result?,
            }
        };

        ensure!(
            self.skip_invalid || totals.skipped == 0,
            "{} cannot be stored; to store the others, use --skip-invalid",
            kvstore_text::entries(totals.skipped)
        );
        Ok(())
    }
}
