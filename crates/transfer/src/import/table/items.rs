//! Converts a CSV row to an item, which consists of a key, a value and an optional expiry.

use jiff::{
    Timestamp,
    civil::{Date, DateTime},
    fmt::temporal::Pieces,
    tz::TimeZone,
};

use super::{
    document::document,
    header::CsvKind,
    layout::ColumnLayout,
    row::CsvRow,
    row_checks::{check_cell_count, row_warnings},
    value_cell::value_fields,
};
use crate::{json, table::number::is_rounded_integer};

const NO_TIME_ZONE_WARNING: &str =
    "had an expiry time without a time zone, which was interpreted as UTC";

/// An item as JSON, and the warnings about its row.
pub(super) struct RowItem {
    pub(super) json: String,
    pub(super) warnings: Vec<&'static str>,
}

impl ColumnLayout<'_> {
    /// Converts a non-empty row to an item.
    pub(super) fn item(&self, cells: &[String]) -> Result<RowItem, String> {
        check_cell_count(self, cells)?;
        let row = CsvRow::new(self.header, cells, self.reserved.guard);

        let mut item = vec![("key", json::string(&self.key(&row)?))];
        match document(self, &row)? {
            Some(document) => item.push(("value", document)),
            None => item.extend(value_fields(self, &row)?),
        }
        let mut warnings = row_warnings(self, &row, cells.len());

        let ttl = row.cell(self.reserved.ttl).trim();
        if !ttl.is_empty() {
            item.push(("ttl", json::string(ttl)));
        }

        let time = row.cell(self.reserved.expires_at).trim();
        if !time.is_empty()
            && let Some(at) = self.reserved.expires_at
        {
            let (time, warning) =
                expiry(time).map_err(|reason| self.header.cell_error(at, &reason))?;
            item.push(("expires_at", json::string(&time.to_string())));
            warnings.extend(warning);
        }

        Ok(RowItem { json: json::object(item), warnings })
    }

    fn key(&self, row: &CsvRow<'_>) -> Result<String, String> {
        let cell = row.text("key", Some(self.header.key))?;
        // A `guard` column marks the file as an
        // export. In an export, surrounding whitespace is part of the key.
        let key = if self.reserved.guard.is_some() { &cell } else { cell.trim() };

        if key.is_empty() {
            return Err(self.header.cell_error(self.header.key, "the key is empty"));
        }
        if self.header.kind == CsvKind::Rows && is_rounded_integer(key) {
            let reason = format!(
                "{key} looks like a number that a spreadsheet has rounded; format the column as \
                 text and save the file again"
            );
            return Err(self.header.cell_error(self.header.key, &reason));
        }

        Ok(key.to_owned())
    }
}

/// Parses an expiry time. Also returns a warning if the time zone had to be assumed.
fn expiry(cell: &str) -> Result<(Timestamp, Option<&'static str>), String> {
    if let Ok(time) = cell.parse() {
        return Ok((time, None));
    }

    if cell.contains('-')
        && let Ok(civil_time) = cell.parse::<DateTime>()
        && let Ok(time) = TimeZone::UTC.to_timestamp(civil_time)
    {
        return Ok((time, Some(NO_TIME_ZONE_WARNING)));
    }

    // SQL tables use these for "never". They are beyond the range of a timestamp, and the import
    // later reduces the time to the latest one that the server supports.
    let is_in_last_year =
        Pieces::parse(cell).is_ok_and(|time| time.date().year() == Date::MAX.year());
    if (cell.contains('-') && is_in_last_year) || cell.eq_ignore_ascii_case("infinity") {
        return Ok((Timestamp::MAX, None));
    }

    Err(format!("{cell:?} is not a valid time, such as 2026-11-22T21:00:00Z or 2026-11-22 21:00"))
}
