//! Imports CSV with a header row. Three layouts are supported: a key and a value in each row, the
//! output of `export --columns`, and arbitrary rows with `--key`.

mod header;
mod items;
mod records;
mod row;

use std::io::{self, BufRead, Read};

use anyhow::anyhow;
use kvstore_client::Lines;

pub(super) use self::header::CsvHeader;
use self::{
    header::CsvKind,
    items::{ColumnLayout, RowItem},
    records::CsvReader,
};
use super::{
    batcher::{Batcher, ParsedLine, SourceRecord},
    lines::parse_line,
    row_options::RowOptions,
};

/// Passes every row to the batcher.
pub(super) fn read(
    reader: &mut dyn BufRead,
    header: &CsvHeader,
    args: &RowOptions,
    parse_mode: impl Fn() -> Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    let layout = ColumnLayout::new(
        header,
        args.prefix(),
        &args.numbers,
        args.dialect.decimal(header.delimiter),
    )?;
    io::copy(&mut reader.take(header.bytes_before as u64), &mut io::sink())?;
    let mut records = CsvReader::new(reader, header.delimiter, header.whitespace);
    records.next()?;
    batcher.count_as_rows(header.rows_before + 1);
    if header.kind == CsvKind::Rows {
        batcher.report_repeated_keys();
    }
    let (mut json, mut has_repeated_header) = (Vec::new(), false);
    loop {
        let item = match records.next() {
            Ok(None) => return Ok(()),
            Ok(Some(Ok(cells))) if cells.iter().all(|cell| cell.trim().is_empty()) => None,
            Ok(Some(Ok(cells)))
                if cells
                    .iter()
                    .map(|cell| cell.trim_start_matches('\u{feff}').trim())
                    .eq(&header.names) =>
            {
                if !std::mem::replace(&mut has_repeated_header, true) {
                    batcher.note(format!(
                        "row {} repeats the header; repeated headers are skipped",
                        batcher.next_line()
                    ))?;
                }
                None
            }
            Ok(Some(record)) => {
                Some(record.map_err(str::to_owned).and_then(|cells| layout.item(&cells)))
            }
            Err(error) => {
                // The rows before the error are valid, so store them.
                batcher.flush()?;
                return Err(anyhow!(
                    "row {}: cannot read the CSV input: {error}",
                    batcher.next_line()
                ));
            }
        };
        let (parsed, data_loss) = match item {
            None => (ParsedLine::Blank, None),
            Some(Err(reason)) => (ParsedLine::Invalid(reason), None),
            Some(Ok(RowItem { json: item, warnings })) => {
                let (parsed, data_loss) = parse_line(item.as_bytes(), parse_mode(), &mut json);
                if let ParsedLine::Item { key, .. } = &parsed {
                    warnings.into_iter().for_each(|warning| batcher.report_data_loss(warning, key));
                }
                (parsed, data_loss)
            }
        };
        batcher.push(SourceRecord::from_entry(parsed, data_loss))?;
    }
}
