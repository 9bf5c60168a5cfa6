//! `import --dry-run`: reads and validates every line without sending anything. The server's actual
//! limits are unknown, so the defaults are assumed.

use std::slice;

use foldhash::HashSet;
use kvstore_types::{escape, limits::VALUE_BYTES_MAX_DEFAULT};
use serde_json::Value;
use tokio::sync::mpsc::Receiver;

use super::{
    batch::{ImportBatch, ReaderMessage},
    record::{append::AppendRequest, value_size::large_value_bytes},
    sender::rejection::with_key,
    state::ImportTotals,
};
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
    let mut oversized_key_hashes = HashSet::default();
    let mut result = Ok(ImportTotals::default());

    while let Some(message) = source.recv().await {
        match message {
            ReaderMessage::ImportBatch(batch) => {
                processed =
                    ProgressAmount { entries: batch.totals.entries, bytes: batch.bytes_read };
                progress.update(processed);

                if let Some(error) = oversized_value_error(&batch) {
                    // A collection can have several oversized lines but counts as one entry, so
                    // the set counts each key once. The batch of an oversized value has one key.
                    oversized_key_hashes.extend(batch.keys.first().copied());
                    progress.message_sink().show(&error);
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
    let oversized = oversized_key_hashes.len() as u64;
    Ok(ImportTotals {
        entries: totals.entries.saturating_sub(oversized),
        skipped: totals.skipped + oversized,
        ..totals
    })
}

/// Returns a message if the batch has a value that exceeds the server's default limit. A batch
/// holds either one line that appends elements to a collection, or a list of ordinary items.
fn oversized_value_error(batch: &ImportBatch) -> Option<String> {
    let bytes = match &batch.append {
        Some(append) => largest_element_bytes(append)?,
        // A large item is always the only one in its batch.
        None => large_value_bytes(batch.items.get(0)?)?,
    };
    if bytes <= VALUE_BYTES_MAX_DEFAULT {
        return None;
    }

    let line = batch.lines.last().copied().unwrap_or_default();
    let reason = format!(
        "the value has {bytes} bytes, and the server rejects values larger than \
         {VALUE_BYTES_MAX_DEFAULT} bytes unless --max-value-bytes is raised"
    );
    Some(format!("{} {line}: {}", batch.unit, with_key(&reason, batch, line)))
}

/// Returns the decoded size of the largest string in the first JSON array whose text exceeds the
/// limit, or `None` if there is no such array. Decoding never lengthens a string, so a shorter
/// array cannot contain an oversized element.
fn largest_element_bytes(append: &AppendRequest) -> Option<usize> {
    let mut arrays = append.arrays.iter().map(|array| array.get());
    let json = arrays.find(|json| json.len() > VALUE_BYTES_MAX_DEFAULT)?;
    let elements: Vec<Value> = serde_json::from_str(json).ok()?;

    // An element is a string, or an array of strings such as a field and its value.
    let parts = elements
        .iter()
        .flat_map(|element| element.as_array().map_or(slice::from_ref(element), Vec::as_slice));
    parts.filter_map(Value::as_str).map(|text| escape::to_bytes(text).len()).max()
}
