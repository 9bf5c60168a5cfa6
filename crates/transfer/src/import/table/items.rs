//! Converts a CSV row to an item, which consists of a key, a value and an optional expiry.

use jiff::{
    Timestamp,
    civil::{Date, DateTime},
    fmt::temporal::Pieces,
    tz::TimeZone,
};
use kvstore_client::ImportLine;

use super::{
    document::document,
    header::CsvKind,
    layout::ColumnLayout,
    row::CsvRow,
    row_checks::{check_cell_count, row_losses, row_warnings},
    value_cell::value_fields,
};
use crate::{
    import::{input::binary::UTF_16_PART, loss::DataLoss},
    json,
    table::number::is_rounded_integer,
};

/// Whether the spaces around a key are part of it, as they are inside quotes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum KeySpaces {
    Keep,
    Trim,
}

/// An item as JSON, and the warnings about its row.
pub(super) struct RowItem {
    pub(super) json: String,
    pub(super) losses: Vec<DataLoss>,
    pub(super) warnings: Vec<&'static str>,
}

impl ColumnLayout<'_> {
    /// Converts a non-empty row to an item. `nulls` lists the columns that have no value.
    pub(super) fn item(
        &self,
        cells: &[String],
        nulls: &[usize],
        spaces: KeySpaces,
    ) -> Result<RowItem, String> {
        // The last line break of UTF-16 leaves a row that consists of one NUL.
        let key_cell = cells.get(self.header.key).or(cells.first());
        if key_cell.is_some_and(|cell| cell.contains('\0')) && !self.header.is_from_database() {
            return Err(UTF_16_PART.to_owned());
        }
        check_cell_count(self, cells)?;
        let row = CsvRow::new(self.header, cells, nulls, self.reserved.guard);

        let mut item = vec![("key", json::string(&self.key(&row, spaces)?))];
        match document(self, &row)? {
            Some(document) => item.push(("value", document)),
            None => item.extend(value_fields(self, &row)?),
        }
        let warnings = row_warnings(self, &row, cells.len());
        let mut losses = row_losses(self, &row);

        let ttl = row.cell(self.reserved.ttl).trim();
        if !ttl.is_empty() {
            item.push(("ttl", json::string(ttl)));
        }

        let time = row.cell(self.reserved.expires_at).trim();
        if !time.is_empty()
            && let Some(at) = self.reserved.expires_at
        {
            let (time, guess) =
                expiry(time).map_err(|reason| self.header.cell_error(at, &reason))?;
            item.push(("expires_at", json::string(&time.to_string())));
            losses.extend(guess);
        }

        Ok(RowItem { json: json::object(item), losses, warnings })
    }

    fn key(&self, row: &CsvRow<'_>, spaces: KeySpaces) -> Result<String, String> {
        let cell = row.text("key", Some(self.header.key))?;
        // A `guard` column marks the file as an export, in which surrounding whitespace is part of
        // the key. In other files, a byte order mark can remain from joining them.
        let is_exact = self.reserved.guard.is_some() || self.header.is_from_database();
        let trimmed = if is_exact { &cell } else { cell.trim_start_matches('\u{feff}').trim() };
        let key = if spaces == KeySpaces::Keep { &cell } else { trimmed };

        if trimmed.is_empty() {
            return Err(self.header.cell_error(self.header.key, "the key is empty"));
        }
        if self.header.kind == CsvKind::Rows && !is_exact && is_rounded_integer(trimmed) {
            let reason = format!(
                "{key} looks like a number that a spreadsheet has rounded; format the column as \
                 text and save the file again"
            );
            return Err(self.header.cell_error(self.header.key, &reason));
        }

        Ok(key.to_owned())
    }
}

/// Parses an expiry time. Also returns a loss if the time zone had to be assumed.
fn expiry(cell: &str) -> Result<(Timestamp, Option<DataLoss>), String> {
    if let Some(time) = ImportLine::parse_time(cell) {
        return Ok((time, None));
    }

    if cell.contains('-')
        && let Ok(civil_time) = cell.parse::<DateTime>()
        && let Ok(time) = TimeZone::UTC.to_timestamp(civil_time)
    {
        return Ok((time, Some(DataLoss::NoTimeZone)));
    }

    // SQL tables use this year for "never". Its end is beyond the range of a timestamp, and the
    // import later reduces the time to the latest one that the server supports.
    let is_in_last_year =
        Pieces::parse(cell).is_ok_and(|time| time.date().year() == Date::MAX.year());
    if cell.contains('-') && is_in_last_year {
        return Ok((Timestamp::MAX, None));
    }

    Err(format!(
        "{cell:?} is not a valid time, such as 2026-11-22T21:00:00Z or 2026-11-22 21:00 UTC"
    ))
}
