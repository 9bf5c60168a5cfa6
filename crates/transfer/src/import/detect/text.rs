//! Detects the format of an input that does not start with JSON. Such an input is usually CSV. If
//! it cannot be imported, the error names the format that it resembles.

use std::io::{BufRead, Read};

use anyhow::{bail, ensure};
use kvstore_text::StrayText;

use super::unknown_format::{is_decorated_json, resembled_format, unknown_format};
use crate::{
    import::{
        format::{DetectedFormat, ImportFormat},
        input::binary::{BINARY, is_binary, is_rdb},
        json_reader::JsonReadError,
        rows::options::RowOptions,
        table::{CsvHeader, explain_missing_header},
    },
    limits::IMPORT_HEADER_BYTES_MAX,
    text_encoding::strip_bom,
};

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
    if let Some(header) = CsvHeader::find(&beginning, key, delimiter) {
        return Ok(DetectedFormat::Csv(header));
    }
    ensure!(!is_binary(&beginning), "the input is {BINARY}");

    let expects_csv = format == Some(ImportFormat::Csv) || key.is_some() || args.has_csv_options();
    if !expects_csv && has_line_with_object(&beginning) {
        return Ok(DetectedFormat::Lines);
    }

    // The input cannot be imported, so find the most specific explanation.
    reject_similar_formats(&beginning, key, delimiter)?;
    explain_missing_header(&beginning, key, delimiter)?;
    ensure!(
        !expects_csv,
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
