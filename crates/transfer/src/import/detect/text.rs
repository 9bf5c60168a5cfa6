//! Detects the format of an input that does not start with JSON. Such an input is usually CSV.

use std::{
    convert::Infallible,
    io::{BufRead, Read},
};

use anyhow::{Context, anyhow, bail, ensure};

use crate::{
    import::{
        format::{DetectedFormat, ImportFormat},
        input::binary::{BINARY, is_binary, is_rdb},
        json_reader::JsonReadError,
        rows::options::RowOptions,
        table::{CsvHeader, TableSyntax, explain_missing_header},
    },
    limits::{IMPORT_HEADER_BYTES_MAX, IMPORT_HEADER_LINES_MAX},
};

const NO_DATABASE_HEADER: &str = "the first line must be a header with the column that --key \
    names, or else with the columns `key` and `value`; check --key and --delimiter, which is \
    a tab by default, and export with the option HEADER or add a line with the column names";

pub(super) fn detect_from_text(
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
    let syntax = match format {
        Some(ImportFormat::Postgres) => TableSyntax::Postgres,
        Some(ImportFormat::Mysql) => TableSyntax::Mysql,
        Some(ImportFormat::Tsv) => TableSyntax::Literal,
        Some(ImportFormat::Csv) => TableSyntax::Csv,
        _ => TableSyntax::AssumedCsv,
    };
    if syntax.is_from_database() {
        let header = CsvHeader::of_database(&beginning, key, delimiter.unwrap_or(b'\t'), syntax);
        return header.map(DetectedFormat::Csv).context(NO_DATABASE_HEADER);
    }

    if let Some(header) = CsvHeader::find(&beginning, key, delimiter, syntax) {
        return Ok(DetectedFormat::Csv(header));
    }
    ensure!(!is_binary(&beginning), "the input is {BINARY}");

    let expects_csv = format == Some(ImportFormat::Csv) || key.is_some() || args.has_csv_options();
    if !expects_csv && has_line_with_object(&beginning) {
        return Ok(DetectedFormat::Lines);
    }

    let Err(error) = explain_unknown_format(&beginning, args, expects_csv);

    // Pasting can leave text in front of JSON, such as a code fence or an invisible character.
    match String::from_utf8_lossy(beginning.trim_ascii_start()).chars().next() {
        Some(first) if !first.is_alphanumeric() && !"\"[{\u{fffd}".contains(first) => {
            Err(anyhow!("JSON cannot start with {first:?}, and {error}"))
        }
        _ => Err(error),
    }
}

/// Returns whether the input starts with a name in brackets, such as the TOML section `[server]` or
/// the column `[id]`, and is therefore not a JSON array.
pub(super) fn starts_with_section(text: &[u8]) -> bool {
    let Some(rest) = text.trim_ascii_start().strip_prefix(b"[") else { return false };
    // TOML writes an array of tables as `[[name]]`.
    let name = rest.strip_prefix(b"[").unwrap_or(rest);

    let starts_with_letter = name.first().is_some_and(u8::is_ascii_alphabetic);
    let after_name =
        name.iter().find(|byte| !byte.is_ascii_alphanumeric() && !b"_.-/ \"".contains(byte));
    starts_with_letter && after_name == Some(&b']')
}

fn has_line_with_object(beginning: &[u8]) -> bool {
    beginning.split(|byte| *byte == b'\n').any(|line| line.starts_with(b"{"))
}

/// Fails with the most specific reason why the input has no usable CSV header.
fn explain_unknown_format(
    beginning: &[u8],
    args: &RowOptions,
    expects_csv: bool,
) -> anyhow::Result<Infallible> {
    let key = args.key.as_deref();
    let delimiter = args.dialect.delimiter;
    explain_missing_header(beginning, key, delimiter)?;
    ensure!(
        !expects_csv,
        "the input has no header with at least two columns in its first {IMPORT_HEADER_LINES_MAX} \
         lines; remove the lines above the header, or specify its separator with --delimiter"
    );
    bail!(
        "the input has an unknown format, because it is not JSON and has no CSV header in its \
         first {IMPORT_HEADER_LINES_MAX} lines; convert it, or remove the lines above its header"
    )
}
