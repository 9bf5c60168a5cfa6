//! Detects the format of an input that starts with a JSON object. The object is read completely, so
//! that a truncated object or the first of many rows is never mistaken for a map.
//!
//! Unless the input is an export of etcd, it has one of these shapes:
//!
//! - It is an [item](crate::import), or an object that holds a batch in the array `items`.
//! - It is a *row*, such as `{"id": "a", "age": 1}`, which is any other object whose key field
//!   `--key` names. It may also be a *page*, which is an object that holds an array of rows.
//! - It is a *map*, which is a single object whose field names are the keys, such as
//!   `{"a": 1, "b": 2}`.

use std::{io::BufRead, path::Path};

use anyhow::{Context, anyhow, ensure};

use super::outline::ObjectOutline;
use crate::{
    import::{
        format::{DetectedFormat, rows_format},
        json_reader::{JsonReadError, JsonReader},
        rows::{json::key_path, options::RowOptions},
    },
    large_line::MARKED_START,
};

const KEY_FIELD_HINT: &str = "specify the key field, for example --key id";

pub(super) fn detect_from_object(
    reader: &mut dyn BufRead,
    file: &Path,
    args: &RowOptions,
) -> anyhow::Result<DetectedFormat> {
    // Only an export writes this marker, which announces an item that exceeds the usual size limit.
    if args.key.is_none() && reader.fill_buf()?.starts_with(MARKED_START) {
        return Ok(DetectedFormat::Lines);
    }

    let mut json = JsonReader::new(reader);
    let mut outline = ObjectOutline::default();
    let key_field = args.key.as_deref().and_then(|key| key_path(key).into_iter().next());
    match outline.read(&mut json, key_field.as_deref()) {
        Ok(()) => {}
        Err(error @ JsonReadError::Read(_)) => return Err(error.into()),
        Err(error @ JsonReadError::Syntax { .. }) => {
            let may_be_item = outline.item.is_complete() || outline.item.is_possible();
            ensure!(may_be_item && key_field.is_none(), "the input is not valid JSON: {error}");
            // Let the line reader handle the error, because it reports the line and can skip it.
            return Ok(DetectedFormat::Lines);
        }
    }

    // An object that has the key field is a row itself, rather than a page of rows.
    let rows_field = if outline.has_row_key_field { None } else { outline.rows_field() };
    if let Some(rows) = rows_format(args, rows_field) {
        return Ok(rows);
    }

    // Decide now if possible, because reading further from a pipe could block for a long time.
    let items_format =
        if outline.spans_lines { DetectedFormat::IndentedItems } else { DetectedFormat::Lines };
    if outline.item.is_complete() {
        return Ok(items_format);
    }
    if outline.is_batch() {
        return Ok(DetectedFormat::Lines);
    }

    let is_only_object = json.peek_document()?.is_none();
    if !is_only_object && outline.item.is_possible() && outline.item.has_only_item_fields() {
        return Ok(items_format);
    }

    if json.peek()? != Some(b'{') {
        json.end()?;
    }
    ensure!(
        is_only_object,
        "the input has several objects, and the first one lacks \"key\" or \"value\"; if they \
         are rows, {KEY_FIELD_HINT}; if they are key-value entries, use --format ndjson"
    );
    detect_from_only_object(&outline, file)
}

/// Detects the format of an input that is a single object and not an item. The object is a map,
/// unless it could also be something else.
fn detect_from_only_object(outline: &ObjectOutline, file: &Path) -> anyhow::Result<DetectedFormat> {
    if outline.is_etcd() {
        return Ok(DetectedFormat::Etcd);
    }

    let has_ndjson_extension = file
        .extension()
        .is_some_and(|end| end.eq_ignore_ascii_case("ndjson") || end.eq_ignore_ascii_case("jsonl"));
    let alternative = if let Some(name) = outline.paginated_rows_field() {
        format!("a page with rows in {name:?}")
    } else if outline.item.is_possible() {
        "a row or an item that lacks \"key\" or \"value\"".to_owned()
    } else if has_ndjson_extension && !outline.spans_lines {
        "a single row".to_owned()
    } else {
        return match outline.shape.ambiguity(outline.rows_field()) {
            Some(message) => Err(anyhow!(message)),
            None => Ok(DetectedFormat::Map),
        };
    };

    Err(anyhow!(
        "the input could be an object of keys and values, or {alternative}; use --format map for \
         the former, or {KEY_FIELD_HINT}"
    ))
}

/// Checks the input for `--format map`.
pub(super) fn validate_map(reader: &mut dyn BufRead) -> anyhow::Result<DetectedFormat> {
    let mut json = JsonReader::new(reader);
    ObjectOutline::default()
        .read(&mut json, None)
        .and_then(|()| json.end())
        .context("the input is not a single JSON object of keys and values")?;
    Ok(DetectedFormat::Map)
}
