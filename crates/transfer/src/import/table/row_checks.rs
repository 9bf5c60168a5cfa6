//! Recognizes CSV rows that have the wrong number of cells or that are probably not data.

use super::{header::CsvKind, layout::ColumnLayout, row::CsvRow};
use crate::import::rows::suspect_keys::key_warning;

const IGNORED_COLUMNS_WARNING: &str = "had cells in unrecognized columns, which were not kept";
const TOTALS_ROW_WARNING: &str = "came from a row that looks like a totals row";
const OTHER_HEADER_WARNING: &str = "came from a row that looks like the header of another table";
const SHORT_ROW_WARNING: &str = "came from a row with fewer cells than the header";
const LONG_ROW_WARNING: &str = "came from a row with empty cells beyond the last column";
const SUM_LABELS: [&str; 7] =
    ["total", "totals", "subtotal", "grand total", "sum", "summe", "gesamt"];

pub(super) fn check_cell_count(layout: &ColumnLayout<'_>, cells: &[String]) -> Result<(), String> {
    let count = cells.len();
    let columns = layout.header.names.len();
    if cells.iter().skip(columns).any(|cell| !cell.trim().is_empty()) {
        return Err(format!(
            "the row has {count} cells but the header has {columns} columns; a cell that \
             contains the delimiter must be quoted"
        ));
    }

    if count < layout.cells_min {
        let cells = kvstore_text::counted(count as u64, "cell", "cells");
        return Err(format!(
            "the row has {cells} but the header has {columns} columns; the input may be \
             truncated, or a cell may need quotes"
        ));
    }
    Ok(())
}

/// Returns the signs that a row is not the data that the user expects.
pub(super) fn row_warnings(
    layout: &ColumnLayout<'_>,
    row: &CsvRow<'_>,
    cell_count: usize,
) -> Vec<&'static str> {
    let mut warnings = Vec::new();
    if layout.ignored.iter().any(|at| !row.cell(Some(*at)).trim().is_empty()) {
        warnings.push(IGNORED_COLUMNS_WARNING);
    }

    let label = row.cell(Some(layout.header.key)).trim().trim_end_matches(':');
    // A file with a `guard` column comes from a kvstore export. In an export of keys and values,
    // `total` is an ordinary key.
    let is_entries_export =
        layout.header.kind == CsvKind::Entries && layout.reserved.guard.is_some();
    let has_sum_label = SUM_LABELS.iter().any(|sum| label.eq_ignore_ascii_case(sum));
    if has_sum_label && !is_entries_export {
        warnings.push(TOTALS_ROW_WARNING);
    }

    let key_name = layout.header.names.get(layout.header.key);
    if layout.header.kind == CsvKind::Rows
        && key_name.is_some_and(|name| name.eq_ignore_ascii_case(label))
    {
        warnings.push(OTHER_HEADER_WARNING);
    }

    // Other programs may turn a key into `42.0` or `NaN`, but a kvstore export does not.
    if layout.reserved.guard.is_none()
        && let Some(warning) = key_warning(label)
    {
        warnings.push(warning);
    }

    if cell_count < layout.width {
        warnings.push(SHORT_ROW_WARNING);
    }
    if cell_count > layout.header.names.len() {
        warnings.push(LONG_ROW_WARNING);
    }
    warnings
}
