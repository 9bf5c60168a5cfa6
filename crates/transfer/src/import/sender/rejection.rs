//! Finds the input lines that an error of the server is about.

use kvstore_client::ClientError;

use crate::{
    import::{batch::ImportBatch, record::display::display_key},
    json::RawFields,
};

pub(super) const CONTENT_TOO_LARGE: u16 = 413;

pub(super) struct RejectedLine {
    pub(crate) line: u64,
    pub(crate) reason: String,
}

/// Returns the line number and reason of each item that an error identifies. `lines` has the line
/// numbers of the items in the request.
pub(super) fn rejected_lines(error: &ClientError, lines: &[u64]) -> Vec<RejectedLine> {
    let mut rejected = Vec::new();
    for (index, reason) in item_errors(error).unwrap_or_default() {
        if let Some(&line) = lines.get(index) {
            rejected.push(RejectedLine { line, reason });
        }
    }

    // A 413 response does not identify an item, but a batch of one item leaves no doubt.
    if rejected.is_empty()
        && error.status() == Some(CONTENT_TOO_LARGE)
        && let [line] = lines
    {
        rejected.push(RejectedLine { line: *line, reason: error.to_string() });
    }
    rejected
}

/// Returns the index and error message of each rejected item, or `None` if the error is not only
/// about individual items.
pub(super) fn item_errors(error: &ClientError) -> Option<Vec<(usize, String)>> {
    let (ClientError::Refused { problem } | ClientError::ConditionFailed { problem, .. }) = error
    else {
        return None;
    };

    let mut item_errors = Vec::new();
    for item_error in &problem.errors {
        let at = item_index(item_error.pointer.as_deref()?)?;
        item_errors.push((at, item_error.detail.clone()));
    }
    (!item_errors.is_empty()).then_some(item_errors)
}

/// Extracts the index of an item from a JSON pointer into the batch.
fn item_index(pointer: &str) -> Option<usize> {
    pointer.strip_prefix("/items/")?.split('/').next()?.parse().ok()
}

/// Adds the key to the reason for rejecting an item, because a user cannot find an item of a Redis
/// server or a dump by its number.
pub(crate) fn with_key(reason: &str, batch: &ImportBatch, line: u64) -> String {
    if batch.unit == "item"
        && let Some(key) = key_at_line(batch, line)
    {
        format!("{reason} (key {})", display_key(key.as_bytes()))
    } else {
        reason.to_owned()
    }
}

pub(crate) fn key_at_line(batch: &ImportBatch, line: u64) -> Option<String> {
    if let Some(append) = &batch.append {
        return Some(append.key.as_str().to_owned());
    }

    let at = batch.lines.binary_search(&line).ok()?;
    let item = str::from_utf8(batch.items.get(at)?).ok()?;
    let key = RawFields::parse(item)?.get("key")?;
    serde_json::from_str(key).ok()
}
