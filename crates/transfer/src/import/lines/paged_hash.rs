//! Converts the line of a paged hash to an append request, so that the server stores the fields in
//! pages again instead of in a single value. An export marks such a line with the field `paged`.

use kvstore_types::{CollectionKind, Timestamp};
use serde_json::value::RawValue;

use crate::{
    import::record::append::{AppendRequest, new_request},
    limits::{IMPORT_BATCH_BYTES_MAX, IMPORT_BATCH_ITEMS_MAX},
    paged_hash::HashLine,
};

/// The number of bytes at the end of a line that are searched for the field `paged`.
const PAGED_FIELD_SEARCH_BYTES: usize = 32;

/// Returns the request for a valid line, if it was exported from a paged hash.
///
/// `None` is never an error. The caller then imports the line as an ordinary entry.
pub(super) fn parse_paged_hash(line: &[u8], now: Timestamp) -> Option<AppendRequest> {
    // A line without the marker is not a paged hash, and need not be parsed a second time.
    let end = line.last_chunk::<PAGED_FIELD_SEARCH_BYTES>()?;
    memchr::memmem::rfind(end, b"\"paged\"")?;

    // A marked hash stays an ordinary entry if it is small, if pages could not hold it exactly,
    // or if it has a relative TTL, which this request does not carry.
    let hash = HashLine::parse(line).filter(|hash| hash.paged && hash.ttl.is_none())?;

    // If the request cannot be built, the ordinary import decides whether the line is acceptable.
    let arrays = split_into_arrays(&hash)?;
    let expires_at = hash.expires_at.as_deref();
    let mut request = new_request(&hash.key, CollectionKind::Hash, arrays, expires_at, now).ok()?;
    request.options.replace = true;
    request.options.redis_name = hash.redis_name;
    Some(request)
}

/// Divides the fields of a hash into JSON arrays of pairs, each of about the size of a batch.
fn split_into_arrays(hash: &HashLine) -> Option<Vec<Box<RawValue>>> {
    let mut arrays = Vec::new();
    let mut pairs = Vec::new();
    let mut bytes = 0;

    for (name, value) in &hash.value {
        bytes += name.len() + value.len();
        pairs.push((name, value));

        let is_full = bytes >= IMPORT_BATCH_BYTES_MAX || pairs.len() >= IMPORT_BATCH_ITEMS_MAX;
        if is_full {
            arrays.push(serde_json::value::to_raw_value(&pairs).ok()?);
            pairs.clear();
            bytes = 0;
        }
    }

    if !pairs.is_empty() {
        arrays.push(serde_json::value::to_raw_value(&pairs).ok()?);
    }
    Some(arrays)
}
