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
        let bytes_max = input.bytes.map_or(IMPORT_DECIMAL_PROBE_BYTES_MAX, |_| u64::MAX);
        input.look_ahead(|reader| probe_numbers(reader, header, &layout, bytes_max))?;
    }
    layout.numbers.end_probe();

    let (preamble, records) = open(input.reader(), header)?;
    let mut skipped = SkippedRows::new(header);
    skipped.check_preamble(&preamble, layout.cells_min, batcher)?;

    let result = read_rows(records, &layout, &mut skipped, parse_mode, batcher);
    skipped.warnings().try_for_each(|warning| batcher.note(warning))?;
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
    records.next()?;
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
    for row in header.rows_before + 2.. {
        let record = records.next().with_context(|| read_error(row))?;
        let Some(record) = record else { break };
        if let Some(cells) =
            record.ok().filter(|cells| cells.iter().any(|cell| may_be_decimal(cell)))
        {
            // The error is reported when the row is read again.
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
        let item = match records.next() {
            Ok(None) => return Ok(()),
            Ok(Some(Ok(cells))) => {
                skipped.skips(&cells, row).map(|skips| (!skips).then(|| layout.item(&cells)))
            }
            Ok(Some(Err(reason))) => Ok(Some(Err(reason.to_owned()))),
            Err(error) => Err(anyhow!("{}: {error}", read_error(row))),
        };
        if let Some(warning) = layout.numbers.take_warning() {
            batcher.note(format!("row {row}: {warning}"))?;
        }
        let (parsed, data_loss) = match item {
            Ok(None) => (ParsedLine::Blank, None),
            Ok(Some(Err(reason))) => (ParsedLine::Invalid(reason), None),
            Ok(Some(Ok(RowItem { json: item, warnings }))) => {
                let (parsed, data_loss) = parse_line(item.as_bytes(), parse_mode(), &mut json);
                if let ParsedLine::Item { key, .. } = &parsed {
                    warnings.into_iter().for_each(|warning| batcher.report_data_loss(warning, key));
                }
                (parsed, data_loss)
            }
            Err(error) => {
                // The rows before the error are valid, so store them.
                batcher.flush()?;
                return Err(error);
            }
        };
        batcher.push(SourceRecord::from_entry(parsed, data_loss))?;
    }
}

fn read_error(row: u64) -> String {
    format!("row {row}: cannot read the CSV input")
}
