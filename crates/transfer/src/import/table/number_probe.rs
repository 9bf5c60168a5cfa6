//! Reads ahead in a CSV file until a number shows which decimal separator the file uses. This runs
//! before any row is stored, so that no number is stored with the wrong separator.

use std::io::BufRead;

use anyhow::Context;

use super::{
    items::KeySpaces,
    layout::ColumnLayout,
    records::{CsvRecord, read_error},
};
use crate::{import::input::ImportInput, limits::IMPORT_DECIMAL_PROBE_BYTES_MAX};

/// Lets `layout.numbers` decide on a separator, without consuming the input.
pub(super) fn detect_decimal_separator(
    input: &mut ImportInput,
    layout: &ColumnLayout<'_>,
) -> anyhow::Result<()> {
    if layout.has_numbers() && !layout.numbers.is_decided() {
        // Looking ahead in a pipe buffers its data, so only a regular file has no limit.
        let is_regular_file = input.bytes.is_some();
        let bytes_max = if is_regular_file { u64::MAX } else { IMPORT_DECIMAL_PROBE_BYTES_MAX };
        input.look_ahead(|reader| probe_numbers(reader, layout, bytes_max))?;
    }
    layout.numbers.end_probe();
    Ok(())
}

fn probe_numbers(
    reader: &mut dyn BufRead,
    layout: &ColumnLayout<'_>,
    bytes_max: u64,
) -> anyhow::Result<()> {
    let (_, mut records) = layout.header.open(reader)?;

    for row in layout.header.first_data_row().. {
        match records.next().with_context(|| read_error(row))? {
            CsvRecord::End => break,
            CsvRecord::Cells(cells) if cells.iter().any(|cell| may_be_decimal(cell)) => {
                // Converting the row shows its numbers to `layout.numbers`. Any error is reported
                // when the row is read again.
                let _ = layout.item(&cells, &[], KeySpaces::Trim);
            }
            CsvRecord::Cells(_) | CsvRecord::Invalid(_) => {}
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
