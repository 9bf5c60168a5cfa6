//! Finds the values in a batch that a server would reject for their size, without sending them.

use std::slice;

use kvstore_types::escape;
use serde_json::Value;

use super::{
    batch::ImportBatch,
    record::{append::AppendRequest, value_size::large_value_bytes},
    sender::rejection::{key_at_line, with_key},
};

pub(super) struct OversizedValue {
    pub(super) key: Option<String>,
    pub(super) message: String,
}

/// Returns the values above `limit`. A batch holds either one line that appends elements to a
/// collection, or a list of ordinary items.
pub(super) fn oversized_values(
    batch: &ImportBatch,
    limit: usize,
) -> impl Iterator<Item = OversizedValue> {
    batch.lines.iter().enumerate().filter_map(move |(at, &line)| {
        let bytes = match &batch.append {
            Some(append) => largest_element_bytes(append, limit)?,
            None => large_value_bytes(batch.items.get(at)?, limit)?,
        };
        if bytes <= limit {
            return None;
        }

        let reason = format!(
            "the value has {bytes} bytes, and the server rejects values larger than {limit} bytes \
             unless --max-value-bytes is raised"
        );
        let message = format!("{} {line}: {}", batch.unit, with_key(&reason, batch, line));
        Some(OversizedValue { key: key_at_line(batch, line), message })
    })
}

/// Returns the decoded size of the largest string in the first JSON array whose text exceeds the
/// limit, or `None` if there is no such array. Decoding never lengthens a string, so a shorter
/// array cannot contain an oversized element.
fn largest_element_bytes(append: &AppendRequest, limit: usize) -> Option<usize> {
    let mut arrays = append.arrays.iter().map(|array| array.get());
    let json = arrays.find(|json| json.len() > limit)?;
    let elements: Vec<Value> = serde_json::from_str(json).ok()?;

    // An element is a string, or an array of strings such as a field and its value.
    let parts = elements
        .iter()
        .flat_map(|element| element.as_array().map_or(slice::from_ref(element), Vec::as_slice));
    parts.filter_map(Value::as_str).map(|text| escape::to_bytes(text).len()).max()
}
