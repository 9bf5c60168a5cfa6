//! Imports CSV with a header row. Three layouts are supported: a key and a value in each row, the
//! output of `export --columns`, and arbitrary rows with `--key`.

mod header;
mod items;
mod records;
mod row;
mod skipped_rows;

use std::io::{BufRead, Read};

use anyhow::{Context, anyhow};
use kvstore_client::Lines;

pub(super) use self::header::CsvHeader;
use self::{
    items::{ColumnLayout, RowItem},
    records::CsvReader,
    skipped_rows::SkippedRows,
};
use super::{
    batcher::{Batcher, ParsedLine, SourceRecord},
    input::ImportInput,
    lines::parse_line,
    row_options::RowOptions,
};
use crate::limits::IMPORT_DECIMAL_PROBE_BYTES_MAX;

/// The result of reading one row below the header.
enum RowOutcome {
    /// The row is empty or does not contain data.
    Skipped,
    Invalid(String),
    Item(RowItem),
}

/// Passes every row to the batcher.
pub(super) fn read(
    input: &mut ImportInput,
    header: &CsvHeader,
    args: &RowOptions,
    parse_mode: impl Fn() -> Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    let layout = ColumnLayout::new(header, args)?;
    if layout.has_numbers() && !layout.numbers.is_decided() {
        // Looking ahead in a pipe buffers its data, so only a regular file has no limit.
        let is_regular_file = input.bytes.is_some();
        let bytes_max = if is_regular_file { u64::MAX } else { IMPORT_DECIMAL_PROBE_BYTES_MAX };
        input.look_ahead(|reader| probe_numbers(reader, header, &layout, bytes_max))?;
    }
    layout.numbers.end_probe();

    let (preamble, records) = open(input.reader(), header)?;
    let mut skipped = SkippedRows::new(header);
    skipped.check_preamble(&preamble, layout.cells_min, batcher)?;

    let result = read_rows(records, &layout, &mut skipped, parse_mode, batcher);
    for warning in skipped.warnings() {
        batcher.note(warning)?;
    }
    result
}

/// Returns the text above the header, and a reader for the rows below it.
fn open<'r>(
    reader: &'r mut dyn BufRead,
    header: &CsvHeader,
) -> anyhow::Result<(Vec<u8>, CsvReader<'r>)> {
    let mut preamble = Vec::new();
    reader.take(header.bytes_before as u64).read_to_end(&mut preamble)?;

    let mut records = CsvReader::new(reader, header.delimiter, header.whitespace);
    let _header_row = records.next()?;
    Ok((preamble, records))
}

/// Reads ahead until a number shows which decimal separator the file uses. This runs before any row
/// is stored, so that no number is stored with the wrong separator. The converted rows are
/// discarded.
fn probe_numbers(
    reader: &mut dyn BufRead,
    header: &CsvHeader,
    layout: &ColumnLayout<'_>,
    bytes_max: u64,
) -> anyhow::Result<()> {
    let (_, mut records) = open(reader, header)?;

    for row in header.first_data_row().. {
        let record = records.next().with_context(|| read_error(row))?;
        let Some(record) = record else { break };

        if let Ok(cells) = record
            && cells.iter().any(|cell| may_be_decimal(cell))
        {
            // Converting the row shows its numbers to `layout.numbers`. Any error is reported when
            // the row is read again.
            let _ = layout.item(&cells);
        }

        if layout.numbers.is_decided() || records.bytes_read > bytes_max {
            break;
        }
    }
    Ok(())
}

/// Quickly rules out most cells that are not numbers with a decimal separator.
fn may_be_decimal(cell: &str) -> bool {
    cell.contains(['.', ','])
        && cell.trim().bytes().all(|byte| byte.is_ascii_digit() || b".,+-eE".contains(&byte))
}

fn read_rows(
    mut records: CsvReader<'_>,
    layout: &ColumnLayout<'_>,
    skipped: &mut SkippedRows<'_>,
    parse_mode: impl Fn() -> Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    let mut json = Vec::new();

    loop {
        let row = batcher.next_line();
        let outcome = match records.next() {
            Ok(None) => return Ok(()),
            Ok(Some(Ok(cells))) => convert_row(&cells, row, layout, skipped),
            Ok(Some(Err(reason))) => Ok(RowOutcome::Invalid(reason.to_owned())),
            Err(error) => Err(anyhow!("{}: {error}", read_error(row))),
        };
        if let Some(warning) = layout.numbers.take_warning() {
            batcher.note(format!("row {row}: {warning}"))?;
        }

        let (parsed, data_loss) = match outcome {
            Ok(RowOutcome::Skipped) => (ParsedLine::Blank, None),
            Ok(RowOutcome::Invalid(reason)) => (ParsedLine::Invalid(reason), None),
            Ok(RowOutcome::Item(item)) => parse_item(item, parse_mode(), &mut json, batcher),
            Err(error) => {
                // The rows before the error are valid, so store them.
                batcher.flush()?;
                return Err(error);
            }
        };
        batcher.push(SourceRecord::from_entry(parsed, data_loss))?;
    }
}

/// Parses the item of a row. If the item is valid, this also reports the warnings about the row.
fn parse_item<'a>(
    item: RowItem,
    parse_mode: Lines,
    json: &'a mut Vec<u8>,
    batcher: &mut Batcher,
) -> (ParsedLine<'a>, Option<&'static str>) {
    let (parsed, data_loss) = parse_line(item.json.as_bytes(), parse_mode, json);
    if let ParsedLine::Item { key, .. } = &parsed {
        for warning in item.warnings {
            batcher.report_data_loss(warning, key);
        }
    }
    (parsed, data_loss)
}

fn convert_row(
    cells: &[String],
    row: u64,
    layout: &ColumnLayout<'_>,
    skipped: &mut SkippedRows<'_>,
) -> anyhow::Result<RowOutcome> {
    if skipped.skips(cells, row)? {
        return Ok(RowOutcome::Skipped);
    }
    Ok(layout.item(cells).map_or_else(RowOutcome::Invalid, RowOutcome::Item))
}

fn read_error(row: u64) -> String {
    format!("row {row}: cannot read the CSV input")
}
