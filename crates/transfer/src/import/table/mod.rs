//! Imports CSV with a header row. Three layouts are supported: a key and a value in each row, the
//! output of `export --columns`, and arbitrary rows with `--key`.

mod column_names;
mod database_rows;
mod document;
mod header;
mod items;
mod layout;
mod missing_header;
mod number_probe;
mod records;
mod row;
mod row_checks;
mod skipped_rows;
mod syntax_check;
mod value_cell;

use anyhow::{anyhow, bail};
use kvstore_client::Lines;
use kvstore_types::Timestamp;

pub(super) use self::{
    header::{CsvHeader, TableSyntax},
    missing_header::explain_missing_header,
};
use self::{
    items::{KeySpaces, RowItem},
    layout::ColumnLayout,
    number_probe::detect_decimal_separator,
    records::{CsvReader, CsvRecord, TEXT_AFTER_QUOTE, UNCLOSED_QUOTE, read_error},
    row_checks::{CUT_EXPORT, check_cell_count, is_cut},
    skipped_rows::SkippedRows,
    syntax_check::SyntaxCheck,
};
use super::{
    batcher::Batcher,
    input::ImportInput,
    lines::parser::parse_line,
    loss::{DataLoss, Loss},
    record::{ParsedLine, SourceRecord},
    rows::options::RowOptions,
};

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
    if header.is_from_database() {
        return database_rows::read(input.reader(), &layout, parse_mode, batcher);
    }
    detect_decimal_separator(input, &layout)?;

    let (preamble, records) = header.open(input.reader())?;
    let mut skipped = SkippedRows::new(header);
    skipped.check_preamble(&preamble, layout.cells_min, batcher)?;

    let result = read_rows(records, &layout, &mut skipped, parse_mode, batcher);
    for warning in skipped.warnings() {
        batcher.note(warning)?;
    }
    result
}

fn read_rows(
    mut records: CsvReader<'_>,
    layout: &ColumnLayout<'_>,
    skipped: &mut SkippedRows<'_>,
    parse_mode: impl Fn() -> Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    let mut json = Vec::new();
    let check = records.raw_row().and_then(|header_row| SyntaxCheck::new(layout, header_row));

    loop {
        let row = batcher.next_line();
        let record = records.next();
        if let (Some(check), Some(raw_row)) = (&check, records.raw_row())
            && let Some(reason) = check.check_row(raw_row)
        {
            // This row cannot be skipped, because it may be several rows.
            batcher.flush()?;
            bail!("row {row}: {reason}");
        }

        if records.spans_lines
            && let Ok(record) = &record
            && let Some(reason) = stray_quote(record, layout)
        {
            batcher.flush()?;
            bail!(
                "row {row}: {reason}; a stray quote may have joined several rows, so this one \
                 cannot be skipped"
            );
        }

        let outcome = match record {
            Ok(CsvRecord::End) => return Ok(()),
            Ok(CsvRecord::Cells(cells)) if records.is_unterminated && is_cut(layout, &cells) => {
                Ok(RowOutcome::Invalid(CUT_EXPORT.to_owned()))
            }
            Ok(CsvRecord::Cells(cells)) => {
                let is_key_quoted = records.is_quoted(layout.header.key);
                let spaces = if is_key_quoted { KeySpaces::Keep } else { KeySpaces::Trim };
                convert_row(&cells, spaces, row, layout, skipped)
            }
            Ok(CsvRecord::Invalid(reason)) => Ok(RowOutcome::Invalid(reason.to_owned())),
            Err(error) => Err(anyhow!("{}: {error}", read_error(row))),
        };

        let parsed = match outcome {
            Ok(RowOutcome::Skipped) => ParsedLine::Blank,
            Ok(RowOutcome::Invalid(reason)) => ParsedLine::Invalid(reason),
            Ok(RowOutcome::Item(item)) => parse_item(item, parse_mode(), &mut json, batcher),
            Err(error) => {
                // The rows before the error are valid, so store them.
                batcher.flush()?;
                return Err(error);
            }
        };
        batcher.push(SourceRecord::from_entry(parsed))?;
    }
}

/// Returns the error of a row that spans lines, if a stray quote can have caused it.
fn stray_quote(record: &CsvRecord, layout: &ColumnLayout<'_>) -> Option<String> {
    match record {
        CsvRecord::Invalid(reason) if [TEXT_AFTER_QUOTE, UNCLOSED_QUOTE].contains(reason) => {
            Some((*reason).to_owned())
        }
        CsvRecord::Cells(cells) if cells.iter().any(|cell| !cell.trim().is_empty()) => {
            check_cell_count(layout, cells).err()
        }
        CsvRecord::Cells(_) | CsvRecord::Invalid(_) | CsvRecord::End => None,
    }
}

fn convert_row(
    cells: &[String],
    spaces: KeySpaces,
    row: u64,
    layout: &ColumnLayout<'_>,
    skipped: &mut SkippedRows<'_>,
) -> anyhow::Result<RowOutcome> {
    if skipped.skips(cells, row)? {
        return Ok(RowOutcome::Skipped);
    }
    match layout.item(cells, &[], spaces) {
        Ok(item) => Ok(RowOutcome::Item(item)),
        Err(reason) => Ok(RowOutcome::Invalid(reason)),
    }
}

/// Parses the item of a row. If the item is valid, this also reports the warnings about the row.
fn parse_item<'a>(
    item: RowItem,
    parse_mode: Lines,
    json: &'a mut Vec<u8>,
    batcher: &mut Batcher,
) -> ParsedLine<'a> {
    // In its own time zone, the entry may not have expired, so it must not be skipped for that.
    let lacks_time_zone =
        item.losses.contains(&DataLoss::NoTimeZone) && !batcher.accepts(Loss::TimeZones);
    let parse_mode = if lacks_time_zone { Lines::Puts(Timestamp::ZERO) } else { parse_mode };

    let parsed = parse_line(item.json.as_bytes(), parse_mode, json);
    if let ParsedLine::Item { key, .. } = &parsed {
        for warning in item.warnings {
            batcher.note_entry(warning, key);
        }
    }

    parsed.with_losses(item.losses)
}
