//! Recognizes CSV rows that have the wrong number of cells or that are probably not data.

use super::{header::CsvKind, layout::ColumnLayout, row::CsvRow};
use crate::{
    import::{loss::DataLoss, rows::suspect_keys::key_warning},
    table::number::is_digits,
};

const TOTALS_ROW_WARNING: &str = "came from a row that looks like a totals row";
const OTHER_HEADER_WARNING: &str = "came from a row that looks like the header of another table";
pub(super) const CUT_EXPORT: &str =
    "the export ends in the middle of this row, so the input is probably truncated";
const SHORT_ROW_WARNING: &str = "came from a row with fewer cells than the header";
const LONG_ROW_WARNING: &str = "came from a row with empty cells beyond the last column";
const EXPORT_COLUMNS_WITHOUT_GUARD: [&str; 5] =
    ["key", "value", "encoding", "content_type", "expires_at"];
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
        let cause = match cells.first().map(|cell| cell.trim()) {
            Some("```") => "it ends a code block of Markdown, so remove it",
            Some(cell) if is_psql_footer(cell) => {
                "it is the footer of psql, so export with `psql --csv`"
            }
            _ => "the input may be truncated, or a cell may need quotes",
        };
        let cells = kvstore_text::counted(count as u64, "cell", "cells");
        return Err(format!("the row has {cells} but the header has {columns} columns; {cause}"));
    }
    Ok(())
}

/// Recognizes a line such as `(3 rows)`.
pub(super) fn is_psql_footer(line: &str) -> bool {
    let count = line.strip_prefix('(').and_then(|rest| rest.strip_suffix(" rows)"));
    count.is_some_and(is_digits) || line == "(1 row)"
}

/// Returns whether a row that ends the input without a line break is the start of an exported row.
/// Other short rows are valid, because a spreadsheet may omit empty cells.
pub(super) fn is_cut(layout: &ColumnLayout<'_>, cells: &[String]) -> bool {
    layout.reserved.guard.is_some() && cells.len() < layout.width
}

/// Returns what storing a row would drop or guess.
pub(super) fn row_losses(layout: &ColumnLayout<'_>, row: &CsvRow<'_>) -> Vec<DataLoss> {
    let mut losses = Vec::new();
    if let Some(&at) = layout.ignored.iter().find(|at| !row.cell(Some(**at)).trim().is_empty()) {
        losses.push(match layout.header.names.get(at) {
            Some(name) if !name.is_empty() => DataLoss::UnknownColumn(name.clone()),
            _ => DataLoss::UnnamedColumn(at + 1),
        });
    }

    let is_export_without_guard = !is_export(layout)
        && layout.header.kind == CsvKind::Entries
        && layout.header.names == EXPORT_COLUMNS_WITHOUT_GUARD;
    if is_export_without_guard && row.cells().iter().any(|cell| cell.starts_with('\'')) {
        losses.push(DataLoss::Apostrophe);
    }
    losses
}

/// Returns a warning if a row of a spreadsheet may not be data.
fn label_warning(layout: &ColumnLayout<'_>, row: &CsvRow<'_>) -> Option<&'static str> {
    if layout.header.kind == CsvKind::Entries {
        return None;
    }

    let label = label(layout, row);
    let is_sum_label = SUM_LABELS.iter().any(|sum| label.eq_ignore_ascii_case(sum));
    if is_sum_label && row.cells().iter().any(|cell| is_amount(cell)) {
        return Some(TOTALS_ROW_WARNING);
    }

    let key_name = layout.header.names.get(layout.header.key)?;
    key_name.eq_ignore_ascii_case(label).then_some(OTHER_HEADER_WARNING)
}

/// Returns whether a cell has a number, in any notation and with any currency.
fn is_amount(cell: &str) -> bool {
    cell.contains(|character: char| character.is_ascii_digit())
}

/// Returns what is unusual about a row that is stored exactly as it is written.
pub(super) fn row_warnings(
    layout: &ColumnLayout<'_>,
    row: &CsvRow<'_>,
    cell_count: usize,
) -> Vec<&'static str> {
    let mut warnings = Vec::new();
    if !is_export(layout) {
        warnings.extend(key_warning(label(layout, row)));
        warnings.extend(label_warning(layout, row));
    }

    if cell_count < layout.width {
        warnings.push(SHORT_ROW_WARNING);
    }
    if cell_count > layout.header.names.len() {
        warnings.push(LONG_ROW_WARNING);
    }
    warnings
}

/// Returns whether kvstore or a database wrote the file, so that keys such as `total` and `42.0`
/// are ordinary keys.
const fn is_export(layout: &ColumnLayout<'_>) -> bool {
    layout.reserved.guard.is_some() || layout.header.is_from_database()
}

fn label<'a>(layout: &ColumnLayout<'_>, row: &CsvRow<'a>) -> &'a str {
    row.cell(Some(layout.header.key)).trim().trim_end_matches(':')
}
