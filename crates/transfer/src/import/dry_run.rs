//! `import --dry-run`: reads and validates every line without sending anything. The server's actual
//! limits are unknown, so the defaults are assumed.

use foldhash::HashSet;
use kvstore_types::limits::VALUE_BYTES_MAX_DEFAULT;
use tokio::sync::mpsc::Receiver;

use super::{batch::ReaderMessage, oversized_values::oversized_values, state::ImportTotals};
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
    let mut oversized_keys = HashSet::default();
    let mut result = Ok(ImportTotals::default());

    while let Some(message) = source.recv().await {
        match message {
            ReaderMessage::ImportBatch(batch) => {
                processed =
                    ProgressAmount { entries: batch.totals.entries, bytes: batch.bytes_read };
                progress.update(processed);

                for value in oversized_values(&batch, VALUE_BYTES_MAX_DEFAULT) {
                    // A collection can have several oversized lines but counts as one entry.
                    oversized_keys.insert(value.key);
                    progress.message_sink().show(&value.message);
                }
            }
            ReaderMessage::Invalid { location, reason } => {
                if errors_shown < IMPORT_ERRORS_SHOWN_MAX {
                    errors_shown += 1;
                    progress.message_sink().show(&format!("{location}: {reason}"));
                }
            }
            ReaderMessage::Note(text) => progress.message_sink().show(&text),
            ReaderMessage::Barrier(reply) => reply.send(()).unwrap_or_default(),
            ReaderMessage::End(ended) => result = ended,
        }
    }
    progress.end(processed);

    let totals = result?;
    if totals.skipped > IMPORT_ERRORS_SHOWN_MAX {
        let more = totals.skipped - IMPORT_ERRORS_SHOWN_MAX;
        progress.message_sink().show(&format!("{more} more lines are invalid"));
    }

    // The reader has counted the oversized entries as valid, so move them to `skipped`.
    let oversized = oversized_keys.len() as u64;
    Ok(ImportTotals {
        entries: totals.entries.saturating_sub(oversized),
        skipped: totals.skipped + oversized,
        ..totals
    })
}
