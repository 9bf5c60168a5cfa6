//! CSV with a header as a source: a key and a value in each row, what `export --columns` writes, or any table with `--key`.

mod header;
mod items;
mod records;
mod row;

use std::io::{self, BufRead, Read};

use anyhow::anyhow;
use kvstore_client::Lines;

pub(super) use self::header::Header;
use self::{
    header::TableKind,
    items::{Layout, RowItem},
    records::Records,
};
use super::{
    batcher::{Batcher, Becomes, Given},
    lines::becomes,
    row_options::RowOptions,
};

/// Gives every row to the batcher.
pub(super) fn read(
    reader: &mut dyn BufRead,
    header: &Header,
    args: &RowOptions,
    lines: impl Fn() -> Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    let layout =
        Layout::new(header, args.prefix(), &args.numbers, args.dialect.decimal(header.delimiter))?;
    io::copy(&mut reader.take(header.bytes_before as u64), &mut io::sink())?;
    let mut records = Records::new(reader, header.delimiter, header.blanks);
    records.next()?;
    batcher.counts_rows(header.rows_before + 1);
    if header.kind == TableKind::Rows {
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
                        "row {} repeats the header; such rows are passed over",
                        batcher.next_line()
                    ))?;
                }
                None
            }
            Ok(Some(record)) => {
                Some(record.map_err(str::to_owned).and_then(|cells| layout.item(&cells)))
            }
            Err(error) => {
                // What came before is whole, and is stored.
                batcher.flush()?;
                return Err(anyhow!(
                    "row {}: the table can't be read: {error}",
                    batcher.next_line()
                ));
            }
        };
        let (given, loses) = match item {
            None => (Becomes::Nothing, None),
            Some(Err(reason)) => (Becomes::Fault(reason), None),
            Some(Ok(RowItem { json: item, warnings })) => {
                let (given, loses) = becomes(item.as_bytes(), lines(), &mut json);
                if let Becomes::Item { key, .. } = &given {
                    warnings.into_iter().for_each(|warning| batcher.report(warning, key));
                }
                (given, loses)
            }
        };
        batcher.take(Given::entry(given, loses))?;
    }
}
