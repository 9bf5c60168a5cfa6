//! `import --dry-run`: reads and validates every line without sending anything. The server's actual
//! limits are unknown, so the defaults are assumed.

use std::slice;

use foldhash::HashSet;
use kvstore_types::{escape, limits::VALUE_BYTES_MAX_DEFAULT};
use serde_json::Value;
use tokio::sync::mpsc::Receiver;

use super::{
    batcher::{ImportBatch, ReaderMessage},
    send::with_key,
    state::ImportTotals,
};
use crate::{
    amount::{ProgressAmount, ProgressTotal},
    frontend::Frontend,
    json::RawFields,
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
    let (mut errors_shown, mut oversized) = (0, HashSet::default());
    let mut result = Ok(ImportTotals::default());

    while let Some(message) = source.recv().await {
        match message {
            ReaderMessage::ImportBatch(batch) => {
                processed =
                    ProgressAmount { entries: batch.totals.entries, bytes: batch.bytes_read };
                progress.update(processed);
                let bytes = largest_value_bytes(&batch).unwrap_or(0);
                if bytes > VALUE_BYTES_MAX_DEFAULT {
                    // A collection is one entry, even if several of its lines are too large.
                    oversized.extend(batch.keys.first().copied());
                    let line = batch.lines.last().copied().unwrap_or_default();
                    let reason = format!(
                        "the value has {bytes} bytes, and the server rejects values larger than \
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

    let oversized = oversized.len() as u64;
    Ok(ImportTotals {
        entries: totals.entries.saturating_sub(oversized),
        skipped: skipped + oversized,
        ..totals
    })
}

/// Returns the decoded size of the largest value, or `None` if the whole batch is within the limit.
fn largest_value_bytes(batch: &ImportBatch) -> Option<usize> {
    let is_large = |json: &&str| json.len() > VALUE_BYTES_MAX_DEFAULT;
    if let Some(append) = &batch.append {
        let json = append.arrays.iter().map(|array| array.get()).find(is_large)?;
        let elements: Vec<Value> = serde_json::from_str(json).ok()?;
        let parts = elements
            .iter()
            .flat_map(|element| element.as_array().map_or(slice::from_ref(element), Vec::as_slice));
        return parts.filter_map(Value::as_str).map(|text| escape::to_bytes(text).len()).max();
    }
    // A large item is always the only one in its batch.
    let item = RawFields::parse(str::from_utf8(batch.items.get(0)?).ok().filter(is_large)?)?;
    let value = item.get("value")?;
    Some(match (serde_json::from_str::<String>(value), item.get("encoding")) {
        (Ok(digits), Some("\"base64\"")) => digits.trim_end_matches('=').len() * 3 / 4,
        (Ok(text), _) => text.len(),
        (Err(_), _) => value.len(),
    })
}
