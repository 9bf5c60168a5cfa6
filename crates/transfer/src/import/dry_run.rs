//! `import --dry-run`: reads and validates every line without sending anything. The server's actual
//! limits are unknown, so the defaults are assumed.

use kvstore_types::limits::VALUE_BYTES_MAX_DEFAULT;
use tokio::sync::mpsc::Receiver;

use super::{batcher::ReaderMessage, send::with_key, state::ImportTotals};
use crate::{
    amount::{ProgressAmount, ProgressTotal},
    frontend::Frontend,
    limits::IMPORT_ERRORS_SHOWN_MAX,
};

/// Receives and discards the batches, reports invalid and oversized items, and returns the totals.
pub(super) async fn run(
    mut source: Receiver<ReaderMessage>,
    frontend: &dyn Frontend,
    total: ProgressTotal,
) -> anyhow::Result<ImportTotals> {
    let mut progress = frontend.start_progress(total, ProgressAmount::default());
    let mut processed = ProgressAmount::default();
    let mut errors_shown = 0;
    let mut result = Ok(ImportTotals::default());
    while let Some(message) = source.recv().await {
        match message {
            ReaderMessage::ImportBatch(batch) => {
                processed =
                    ProgressAmount { entries: batch.totals.entries, bytes: batch.bytes_read };
                progress.update(processed);
                // A batch only gets this large if it consists of a single large item.
                let appended = batch.append.as_ref();
                let bytes =
                    appended.map_or(batch.items.bytes(), |append| append.elements.get().len());
                if bytes > VALUE_BYTES_MAX_DEFAULT {
                    let line = batch.lines.last().copied().unwrap_or_default();
                    let reason = format!(
                        "the item has {bytes} bytes, and the server rejects values larger than \
                         {VALUE_BYTES_MAX_DEFAULT} bytes unless --max-value-bytes is raised"
                    );
                    let reason = with_key(&reason, &batch, line);
                    progress.message_sink().show(&format!("{} {line}: {reason}", batch.unit));
                }
            }
            ReaderMessage::Invalid { location: place, reason }
                if errors_shown < IMPORT_ERRORS_SHOWN_MAX =>
            {
                errors_shown += 1;
                progress.message_sink().show(&format!("{place}: {reason}"));
            }
            ReaderMessage::Invalid { .. } => {}
            ReaderMessage::Note(text) => progress.message_sink().show(&text),
            ReaderMessage::End(ended) => result = ended,
        }
    }
    progress.end(processed);
    let totals @ ImportTotals { skipped, .. } = result?;
    if skipped > IMPORT_ERRORS_SHOWN_MAX {
        progress
            .message_sink()
            .show(&format!("{} more lines are invalid", skipped - IMPORT_ERRORS_SHOWN_MAX));
    }
    Ok(totals)
}
