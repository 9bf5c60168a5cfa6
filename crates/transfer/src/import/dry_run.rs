//! `import --dry-run`: every line is read and checked, and nothing is sent. What limits a server has is not known here.

use kvstore_types::limits::VALUE_BYTES_MAX_DEFAULT;
use tokio::sync::mpsc::Receiver;

use super::{batcher::Message, state::Totals};
use crate::{
    amount::{Amount, Total},
    frontend::Frontend,
    limits::IMPORT_FAULTS_SHOWN_MAX,
};

/// Takes the batches and forgets them.
pub(super) async fn run(
    mut source: Receiver<Message>,
    frontend: &dyn Frontend,
    total: Total,
) -> anyhow::Result<Totals> {
    let mut progress = frontend.start_progress(total, Amount::default());
    let mut reached = Amount::default();
    let mut faults = 0;
    let mut result = Ok(Totals::default());
    while let Some(message) = source.recv().await {
        match message {
            Message::Batch(batch) => {
                reached = Amount { entries: batch.totals.entries, bytes: batch.read };
                progress.at(reached);
                // A large item is alone in its batch.
                if batch.items.bytes() > VALUE_BYTES_MAX_DEFAULT {
                    let (line, bytes) =
                        (batch.lines.last().copied().unwrap_or_default(), batch.items.bytes());
                    progress.teller().say(&format!(
                        "{} {line}: it has {bytes} bytes, and a server refuses values of more than {VALUE_BYTES_MAX_DEFAULT} unless its \
                         --max-value-bytes allows them",
                        batch.unit
                    ));
                }
            }
            Message::Fault { place, reason } if faults < IMPORT_FAULTS_SHOWN_MAX => {
                faults += 1;
                progress.teller().say(&format!("{place}: {reason}"));
            }
            Message::Fault { .. } => {}
            Message::Note(text) => progress.teller().say(&text),
            Message::End(ended) => result = ended,
        }
    }
    progress.end(reached);
    let totals @ Totals { skipped, .. } = result?;
    if skipped > IMPORT_FAULTS_SHOWN_MAX {
        progress
            .teller()
            .say(&format!("{} more lines are wrong", skipped - IMPORT_FAULTS_SHOWN_MAX));
    }
    Ok(totals)
}
