//! Detects the format of an input. The first object is read completely before a decision is made,
//! so the format is never guessed from a single field. This also prevents a truncated object, or
//! the first of many rows, from being imported as a map of keys to values.
//!
//! JSON input has one of these shapes, unless it is an export of etcd or Consul:
//!
//! - An *item* is an entry in kvstore's own form, such as `{"key": "a", "value": 1}`. A *batch* is
//!   an object that holds such entries in the array `items`.
//! - A *row* is any other object, such as `{"id": "a", "age": 1}`, whose key field `--key` names. A
//!   *page* is an object that holds an array of rows.
//! - A *map* is a single object whose field names are the keys, such as `{"a": 1, "b": 2}`.

use std::{
    io::{BufRead, Read},
    path::Path,
};

use anyhow::{Context, anyhow, bail, ensure};
use kvstore_text::StrayText;

use super::{
    binary_input::{BINARY, is_binary, is_rdb},
    input::ImportInput,
    json_reader::{JsonReadError, JsonReader},
    objects::{RowSource, key_path},
    outline::ObjectOutline,
    row_options::RowOptions,
    table::CsvHeader,
    unknown_format::{is_decorated_json, resembled_format, starts_with_section, unknown_format},
};
use crate::{large_line::MARKED_START, limits::IMPORT_HEADER_BYTES_MAX, text_encoding::strip_bom};

/// The format of an import's input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImportFormat {
    Ndjson,
    Etcd,
    Consul,
    Map,
    Csv,
}

/// A detected format, with the parameters that its reader needs. `Lines` means items, one on each
/// line or in a JSON array. `IndentedItems` means items that can each span several lines.
pub(super) enum DetectedFormat {
    Lines,
    IndentedItems,
    Rows(RowSource),
    Map { warning: Option<String> },
    Etcd,
    Consul,
    Csv(CsvHeader),
}

const KEY_FIELD_HINT: &str = "specify the key field, for example --key id";

/// Detects the format of the input without consuming it.
pub(super) fn detect_format(
    input: &mut ImportInput,
    file: &Path,
    format: Option<ImportFormat>,
    args: &RowOptions,
) -> anyhow::Result<DetectedFormat> {
    let is_format_settled = args.key.is_none()
        && matches!(format, Some(ImportFormat::Etcd | ImportFormat::Consul | ImportFormat::Ndjson));
    // `first_byte` stays `None` if the options alone determine the format.
    let mut first_byte = None;
    if !is_format_settled {
        first_byte = input.look_ahead(|reader| Ok(JsonReader::new(reader)?.peek()?))?;
        let is_empty = first_byte.is_none();
        if is_empty && format != Some(ImportFormat::Map) {
            return Ok(DetectedFormat::Lines);
        }
    }

    let detected = match format {
        Some(ImportFormat::Etcd) => DetectedFormat::Etcd,
        Some(ImportFormat::Consul) => DetectedFormat::Consul,
        Some(ImportFormat::Map) => input.look_ahead(validate_map)?,
        Some(ImportFormat::Csv) => {
            input.look_ahead(|reader| detect_from_text(reader, format, args))?
        }
        Some(ImportFormat::Ndjson) | None => {
            detect_from_first_byte(input, first_byte, file, format, args)?
        }
    };

    check_options_apply(&detected, args)?;
    Ok(detected)
}

/// Detects the format if `--format` is missing or is `ndjson`, which can mean items or rows.
fn detect_from_first_byte(
    input: &mut ImportInput,
    first_byte: Option<u8>,
    file: &Path,
    format: Option<ImportFormat>,
    args: &RowOptions,
) -> anyhow::Result<DetectedFormat> {
    if first_byte == Some(b'{') {
        return input.look_ahead(|reader| detect_from_object(reader, file, args));
    }

    if format.is_none()
        && let Some(byte) = first_byte
        && !starts_with_array(input, byte)?
    {
        return input.look_ahead(|reader| detect_from_text(reader, format, args));
    }

    Ok(rows_format(args, None).unwrap_or(DetectedFormat::Lines))
}

fn starts_with_array(input: &mut ImportInput, first_byte: u8) -> anyhow::Result<bool> {
    if first_byte != b'[' {
        return Ok(false);
    }
    input.look_ahead(|reader| Ok(!starts_with_section(reader.fill_buf()?)))
}

/// Rejects the options that the detected format does not support.
fn check_options_apply(detected: &DetectedFormat, args: &RowOptions) -> anyhow::Result<()> {
    let is_csv = matches!(detected, DetectedFormat::Csv(_));
    ensure!(
        is_csv || !args.has_csv_options(),
        "--numbers, --delimiter and --decimal only apply to CSV, but the input is JSON"
    );

    let has_rows = is_csv || matches!(detected, DetectedFormat::Rows(_));
    ensure!(
        has_rows || args.key.is_none(),
        "--key only applies to rows, and this --format has no rows"
    );

    let drops_nested_field = args.keeps_key_field == Some(false)
        && args.key.as_deref().is_some_and(|key| key_path(key).len() != 1);
    ensure!(
        is_csv || !drops_nested_field,
        "--key-field drop cannot remove a nested field; omit the option"
    );
    Ok(())
}

/// Returns the format for JSON rows, or `None` if `--key` is not set.
fn rows_format(args: &RowOptions, rows_field: Option<&str>) -> Option<DetectedFormat> {
    Some(DetectedFormat::Rows(RowSource {
        key: args.key.clone()?,
        keeps_key_field: args.keeps_key_field.unwrap_or(true),
        rows_field: rows_field.map(str::to_owned),
    }))
}

fn validate_map(reader: &mut dyn BufRead) -> anyhow::Result<DetectedFormat> {
    let mut json = JsonReader::new(reader)?;
    ObjectOutline::default()
        .read(&mut json, None)
        .and_then(|()| json.end())
        .context("the input is not a single JSON object of keys and values")?;
    Ok(DetectedFormat::Map { warning: None })
}

fn detect_from_object(
    reader: &mut dyn BufRead,
    file: &Path,
    args: &RowOptions,
) -> anyhow::Result<DetectedFormat> {
    // Only an export writes this marker, which announces an item that exceeds the usual size limit.
    if args.key.is_none() && strip_bom(reader.fill_buf()?).starts_with(MARKED_START) {
        return Ok(DetectedFormat::Lines);
    }

    let mut json = JsonReader::new(reader)?;
    let mut outline = ObjectOutline::default();
    let key_field = args.key.as_deref().and_then(|key| key_path(key).into_iter().next());
    if let Err(error) = outline.read(&mut json, key_field.as_deref()) {
        if !matches!(error, JsonReadError::Syntax { .. }) {
            return Err(error.into());
        }

        let may_be_item = key_field.is_none() && (outline.is_item() || outline.resembles_item());
        ensure!(may_be_item, "the input is not valid JSON: {error}");
        // Let the line reader handle the error, because it reports the line and can skip it.
        return Ok(DetectedFormat::Lines);
    }

    // An object that has the key field is a row itself, rather than a page of rows.
    let rows_field = if outline.has_row_key_field { None } else { outline.rows_field() };
    if let Some(rows) = rows_format(args, rows_field) {
        return Ok(rows);
    }

    // Decide now if possible, because reading further from a pipe could block for a long time.
    let items =
        if outline.spans_lines { DetectedFormat::IndentedItems } else { DetectedFormat::Lines };
    if outline.is_item() {
        return Ok(items);
    }
    if outline.is_batch() {
        return Ok(DetectedFormat::Lines);
    }

    let is_only_object = json.peek()?.is_none();
    if !is_only_object && outline.is_incomplete_item() {
        return Ok(items);
    }

    reject_text_after_object(&mut json)?;
    ensure!(
        is_only_object,
        "the input has several objects, and the first one lacks \"key\" or \"value\"; if they \
         are rows, {KEY_FIELD_HINT}; if they are key-value entries, use --format ndjson"
    );
    detect_from_only_object(&outline, file)
}

fn reject_text_after_object(json: &mut JsonReader<'_>) -> anyhow::Result<()> {
    json.reject_stray_text()?;

    let is_text = json.peek()?.is_some_and(|byte| byte.is_ascii_alphabetic());
    ensure!(
        !is_text,
        "line {}: the JSON object is followed by other text, such as a tool's status message; \
         remove that text",
        json.line()
    );
    Ok(())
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
    let other = if let Some(name) = outline.paginated_rows_field() {
        format!("a page with rows in {name:?}")
    } else if outline.resembles_item() {
        "a row or an item that lacks \"key\" or \"value\"".to_owned()
    } else if has_ndjson_extension && !outline.spans_lines {
        "a single row".to_owned()
    } else {
        return Ok(DetectedFormat::Map { warning: outline.shape.warning(outline.rows_field()) });
    };

    Err(anyhow!(
        "the input could be an object of keys and values, or {other}; use --format map for the \
         former, or {KEY_FIELD_HINT}"
    ))
}

fn detect_from_text(
    reader: &mut dyn BufRead,
    format: Option<ImportFormat>,
    args: &RowOptions,
) -> anyhow::Result<DetectedFormat> {
    let mut beginning = Vec::new();
    reader
        .take(IMPORT_HEADER_BYTES_MAX as u64)
        .read_to_end(&mut beginning)
        .map_err(JsonReadError::Read)?;
    ensure!(
        !is_rdb(&beginning),
        "the input is a Redis dump; omit --format, --key and the CSV options"
    );

    let key = args.key.as_deref();
    let delimiter = args.dialect.delimiter;
    if let Some(header) = CsvHeader::find(&beginning, key, delimiter) {
        return Ok(DetectedFormat::Csv(header));
    }
    ensure!(!is_binary(&beginning), "the input is {BINARY}");

    let is_csv = format == Some(ImportFormat::Csv) || key.is_some() || args.has_csv_options();
    if !is_csv && has_line_with_object(&beginning) {
        return Ok(DetectedFormat::Lines);
    }

    // The input cannot be imported, so find the most specific explanation.
    reject_similar_formats(&beginning, key, delimiter)?;
    CsvHeader::explain_missing(&beginning, key, delimiter)?;
    ensure!(
        !is_csv,
        "the input has no header with at least two columns; specify a different separator with \
         --delimiter"
    );
    Err(unknown_format(None))
}

fn has_line_with_object(beginning: &[u8]) -> bool {
    strip_bom(beginning).split(|byte| *byte == b'\n').any(|line| line.starts_with(b"{"))
}

/// Fails if the input is JSON after some stray text, a known settings or markup format, or CSV with
/// a delimiter that is not detected automatically.
fn reject_similar_formats(
    beginning: &[u8],
    key: Option<&str>,
    delimiter: Option<u8>,
) -> anyhow::Result<()> {
    let text = String::from_utf8_lossy(strip_bom(beginning));
    if let Some(stray) = StrayText::in_json("", text.trim_ascii_start())
        && (matches!(stray, StrayText::Invisible(_)) || is_decorated_json(&text))
    {
        bail!(stray.message("the start of the input"));
    }

    if let Some(resembled) = resembled_format(beginning) {
        return Err(unknown_format(Some(resembled)));
    }
    if delimiter.is_none() && CsvHeader::find(beginning, key, Some(b'|')).is_some() {
        return Err(unknown_format(Some("CSV with the delimiter '|'")));
    }
    Ok(())
}
