//! Detects the format of an import's input from the options and the first byte, and checks that the
//! options apply to that format.

mod item_evidence;
mod object;
mod outline;
mod text;
mod wrapped_map;

use std::path::Path;

use anyhow::ensure;

use self::{
    object::{detect_from_object, validate_map},
    text::{detect_from_text, starts_with_section},
};
use super::{
    format::{DetectedFormat, ImportFormat, rows_format},
    input::ImportInput,
    json_reader::JsonReader,
    rows::{json::key_path, options::RowOptions},
};

/// Detects the format of the input without consuming it.
pub(super) fn detect_format(
    input: &mut ImportInput,
    file: &Path,
    format: Option<ImportFormat>,
    args: &RowOptions,
) -> anyhow::Result<DetectedFormat> {
    if let Some(detected) = format_from_options(format, args) {
        check_options_apply(&detected, args)?;
        return Ok(detected);
    }

    let first_byte = input.look_ahead(|reader| Ok(JsonReader::new(reader).peek()?))?;
    let is_empty = first_byte.is_none();
    if is_empty && format != Some(ImportFormat::Map) {
        return Ok(DetectedFormat::Lines);
    }

    let detected = match format {
        Some(ImportFormat::Etcd) => DetectedFormat::Etcd,
        Some(ImportFormat::Consul) => DetectedFormat::Consul,
        Some(ImportFormat::Map) => input.look_ahead(validate_map)?,
        Some(ImportFormat::Ndjson) | None if first_byte == Some(b'{') => {
            input.look_ahead(|reader| detect_from_object(reader, file, args))?
        }
        Some(ImportFormat::Ndjson) => rows_or_items(args),
        None if first_byte == Some(b'[') && !starts_with_ini_section(input)? => rows_or_items(args),
        Some(
            ImportFormat::Csv | ImportFormat::Postgres | ImportFormat::Mysql | ImportFormat::Tsv,
        )
        | None => input.look_ahead(|reader| detect_from_text(reader, format, args))?,
    };

    check_options_apply(&detected, args)?;
    Ok(detected)
}

/// Returns the format if the options determine it, so that the input need not be read.
fn format_from_options(format: Option<ImportFormat>, args: &RowOptions) -> Option<DetectedFormat> {
    if args.key.is_some() {
        return None;
    }
    match format? {
        ImportFormat::Etcd => Some(DetectedFormat::Etcd),
        ImportFormat::Consul => Some(DetectedFormat::Consul),
        ImportFormat::Ndjson => Some(DetectedFormat::Lines),
        ImportFormat::Map
        | ImportFormat::Csv
        | ImportFormat::Postgres
        | ImportFormat::Mysql
        | ImportFormat::Tsv => None,
    }
}

/// JSON objects are rows if `--key` is set, and items otherwise.
fn rows_or_items(args: &RowOptions) -> DetectedFormat {
    rows_format(args, None).unwrap_or(DetectedFormat::Lines)
}

fn starts_with_ini_section(input: &mut ImportInput) -> anyhow::Result<bool> {
    input.look_ahead(|reader| Ok(starts_with_section(reader.fill_buf()?)))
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
