//! Parses the query parameters that select a range of keys and the size of a page.

use kvstore_types::{
    Key, KeyFilter, KeyRange, Projection, RangeQuery,
    limits::{PAGE_ENTRIES_MAX, PREVIEW_BYTES_MAX},
};

use crate::{
    problem::{ApiProblem, sentence},
    request::query::{Query, bad_query},
};

pub(super) fn range_query(query: &Query<'_>) -> Result<RangeQuery, ApiProblem> {
    Ok(RangeQuery {
        range: key_range(query)?,
        filter: query.non_empty("contains").map(KeyFilter::contains),
        after: key_parameter(query, "cursor")?,
        limit: query.get("limit").map_or(Ok(PAGE_ENTRIES_MAX), parse_limit)?,
        reverse: query.flag("reverse")?,
        // Previews are read in a second step, so the scan does not need the values.
        projection: if preview(query)?.is_some() || query.flag("keys_only")? {
            Projection::Header
        } else {
            Projection::Full
        },
    })
}

/// Returns the key range selected by `start`, `end` and `prefix`.
pub(super) fn key_range(query: &Query<'_>) -> Result<KeyRange, ApiProblem> {
    let start = key_parameter(query, "start")?;
    let end = key_parameter(query, "end")?;
    KeyRange::new(start, end, query.non_empty("prefix"))
        .map_err(|error| bad_query(sentence(&error.to_string())))
}

/// Parses the query parameter `name` as a key.
pub(super) fn key_parameter(query: &Query<'_>, name: &str) -> Result<Option<Key>, ApiProblem> {
    query
        .non_empty(name)
        .map(Key::new)
        .transpose()
        .map_err(|error| bad_query(format!("{name} is not a valid key: {error}.")))
}

/// Parses `limit`. An integer above the maximum page size is reduced to that maximum, even if it
/// overflows `usize`.
pub(super) fn parse_limit(text: &str) -> Result<usize, ApiProblem> {
    let digits = text.strip_prefix('+').unwrap_or(text);
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    let is_zero = digits.bytes().all(|byte| byte == b'0');
    if !is_number || is_zero {
        return Err(bad_query(format!(
            "limit must be a positive integer. Values above {PAGE_ENTRIES_MAX} are reduced to \
             that maximum."
        )));
    }

    // The text consists of digits, so parsing can fail only by overflowing.
    let limit = digits.parse().unwrap_or(usize::MAX);
    Ok(limit.min(PAGE_ENTRIES_MAX))
}

/// Returns the preview length in bytes, if previews were requested.
pub(super) fn preview(query: &Query<'_>) -> Result<Option<usize>, ApiProblem> {
    let Some(text) = query.get("preview") else { return Ok(None) };
    if query.flag("count_only")? {
        return Err(bad_query("preview cannot be combined with count_only.".to_owned()));
    }

    let bytes = text.parse().ok().filter(|bytes| (1..=PREVIEW_BYTES_MAX).contains(bytes));
    bytes.map(Some).ok_or_else(|| {
        bad_query(format!("preview must be a number of bytes from 1 to {PREVIEW_BYTES_MAX}."))
    })
}
