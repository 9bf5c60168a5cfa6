//! `Layout`: what each column of a table means, and the item that a row makes.

use anyhow::{Context, ensure};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use foldhash::HashMap;
use jiff::{Timestamp, civil::DateTime, tz::TimeZone};
use kvstore_types::MediaType;
use serde_json::value::RawValue;

use super::{
    header::{Header, TableKind},
    row::Row,
};
use crate::{
    json::{self, Members},
    table::{
        RESERVED, boolean,
        guard::unguarded,
        member,
        number::{Decimal, is_respelling, is_shortened},
    },
};

const OTHER_COLUMNS: &str = "had cells in other columns, which are not kept";
const SUM_ROW: &str = "came from what may be a row of sums";
const SUM_LABELS: [&str; 7] =
    ["total", "totals", "subtotal", "grand total", "sum", "summe", "gesamt"];
const NO_ZONE: &str = "had a time without a zone, which is taken as UTC";

/// An item, and what is to be reported of its row.
pub(super) struct RowItem {
    pub(super) json: String,
    pub(super) warnings: Vec<&'static str>,
}

pub(super) struct Layout<'a> {
    header: &'a Header,
    prefix: &'a str,
    decimal: Decimal,
    value: Option<usize>,
    encoding: Option<usize>,
    content_type: Option<usize>,
    ttl: Option<usize>,
    expires_at: Option<usize>,
    guard: Option<usize>,
    members: Vec<MemberColumn>,
    /// Columns that mean nothing.
    others: Vec<usize>,
    /// Cells that a row has at least.
    cells_min: usize,
}

struct MemberColumn {
    at: usize,
    name: String,
    has_numbers: bool,
}

/// The members of an item, as JSON texts.
type ItemMembers = Vec<(&'static str, String)>;

impl<'a> Layout<'a> {
    pub(super) fn new(
        header: &'a Header,
        prefix: &'a str,
        numbers: &[String],
        decimal: Decimal,
    ) -> anyhow::Result<Self> {
        header.check()?;
        ensure!(
            numbers.is_empty() || header.kind == TableKind::Rows,
            "an export knows its numbers; leave out --numbers"
        );
        let number = |name: &String| {
            header
                .position(name.trim())
                .with_context(|| format!("the table has no column {name:?} for --numbers"))
        };
        let numbers = numbers.iter().map(number).collect::<anyhow::Result<Vec<_>>>()?;
        let own = ["value", "encoding", "content_type", "ttl", "expires_at", "guard"].map(|name| {
            match header.kind {
                TableKind::Entries => header.position(name),
                TableKind::Columns => header.position(&format!("{RESERVED}{name}")),
                TableKind::Rows => None,
            }
        });
        let [value, encoding, content_type, ttl, expires_at, guard] = own;
        let (mut members, mut others) = (Vec::new(), Vec::new());
        for (at, name) in header
            .names
            .iter()
            .enumerate()
            .filter(|(at, _)| *at != header.key && !own.contains(&Some(*at)))
        {
            match header.kind {
                TableKind::Rows if !name.is_empty() => {
                    members.push(MemberColumn {
                        at,
                        name: name.clone(),
                        has_numbers: numbers.contains(&at),
                    });
                }
                TableKind::Columns if !name.is_empty() => {
                    members.push(MemberColumn { at, name: unguarded(name), has_numbers: false })
                }
                _ => others.push(at),
            }
        }
        let last = if header.kind == TableKind::Entries {
            value
        } else {
            header.names.iter().rposition(|name| !name.is_empty())
        };
        let cells_min = 1 + last.unwrap_or_default().max(header.key);
        Ok(Self {
            header,
            prefix,
            decimal,
            value,
            encoding,
            content_type,
            ttl,
            expires_at,
            guard,
            members,
            others,
            cells_min,
        })
    }

    /// The item of a row that is not empty.
    pub(super) fn item(&self, cells: &[String]) -> Result<RowItem, String> {
        let (count, columns) = (cells.len(), self.header.names.len());
        if cells.iter().skip(columns).any(|cell| !cell.trim().is_empty()) {
            return Err(format!(
                "it has {count} cells under {columns} columns; what holds a delimiter needs quotes"
            ));
        }
        if count < self.cells_min {
            return Err(format!(
                "it has {count} cells under {columns} columns; the input may be cut off, or a cell may need quotes"
            ));
        }
        let row = Row::new(self.header, cells, self.guard);
        let mut item = vec![("key", json::string(&self.key(&row)?))];
        match self.document(&row)? {
            Some(document) => item.push(("value", document)),
            None => item.extend(self.whole_value(&row)?),
        }
        let mut warnings = Vec::new();
        warnings.extend(
            self.others
                .iter()
                .any(|at| !row.cell(Some(*at)).trim().is_empty())
                .then_some(OTHER_COLUMNS),
        );
        let label = row.cell(Some(self.header.key)).trim().trim_end_matches(':');
        let is_sum = self.header.kind != TableKind::Entries
            && SUM_LABELS.iter().any(|sum| label.eq_ignore_ascii_case(sum));
        warnings.extend(is_sum.then_some(SUM_ROW));
        let (ttl, time) = (row.cell(self.ttl).trim(), row.cell(self.expires_at).trim());
        item.extend((!ttl.is_empty()).then(|| ("ttl", json::string(ttl))));
        if let Some(at) = self.expires_at.filter(|_| !time.is_empty()) {
            let (time, guess) = expiry(time).map_err(|reason| self.header.fault(at, &reason))?;
            item.push(("expires_at", json::string(&time.to_string())));
            warnings.extend(guess);
        }
        Ok(RowItem { json: json::object(item), warnings })
    }

    fn key(&self, row: &Row<'_>) -> Result<String, String> {
        let cell = row.text("key", Some(self.header.key))?;
        // The blanks in an export are a part of the key.
        let key = if self.guard.is_some() { &cell } else { cell.trim() };
        let fault = |reason: &str| Err(self.header.fault(self.header.key, reason));
        if key.is_empty() {
            return fault("the key is empty");
        }
        if self.header.kind == TableKind::Rows && is_shortened(key) {
            return fault(&format!(
                "{key} is a number whose last digits a spreadsheet has dropped; format the column as text, and save again"
            ));
        }
        Ok(format!("{}{key}", self.prefix))
    }

    /// The object that the columns of members make; `None` where the row has its value in one cell.
    fn document(&self, row: &Row<'_>) -> Result<Option<String>, String> {
        let notes = match (row.notes(), self.guard) {
            (Some(notes), Some(at)) => Members::of(notes)
                .ok_or_else(|| self.header.fault(at, "its notes are not a JSON object"))?,
            _ => Members::default(),
        };
        let notes: HashMap<_, _> =
            notes.0.iter().map(|(name, note)| (name.as_str(), note.get())).collect();
        let mut members = Vec::new();
        for MemberColumn { at, name, has_numbers } in &self.members {
            let cell = row.cell(Some(*at));
            let member = match self.header.kind {
                TableKind::Columns => {
                    member::read(cell, notes.get(name.as_str()).copied(), self.decimal)
                }
                _ if !has_numbers => Ok(Some(json::string(cell))),
                _ if cell.trim().is_empty() => Ok(Some("null".to_owned())),
                _ => self.decimal.read(cell).and_then(|number| {
                    number.map(Some).ok_or_else(|| format!("{cell:?} is no number"))
                }),
            };
            members.extend(
                member
                    .map_err(|reason| self.header.fault(*at, &reason))?
                    .map(|member| (name.as_str(), member)),
            );
        }
        match self.value {
            Some(_) if members.is_empty() && notes.is_empty() => Ok(None),
            Some(at) if !row.cell(self.value).is_empty() => {
                Err(self.header.fault(at, "the row has members too; empty it, or them"))
            }
            _ => Ok(Some(json::object(members))),
        }
    }

    fn whole_value(&self, row: &Row<'_>) -> Result<ItemMembers, String> {
        let mut value = row.text("value", self.value)?;
        if let Some(number) =
            row.word("value").filter(|number| !number.is_empty() && is_respelling(&value, number))
        {
            value = number.to_owned();
        }
        let (mut encoding, content_type) =
            (row.cell(self.encoding).trim(), row.text("content_type", self.content_type)?);
        let content_type = content_type.trim();
        let is_json = MediaType::new(content_type).is_ok_and(|kind| kind.is_json());
        let value = match serde_json::from_str::<&RawValue>(&value).map(RawValue::get) {
            _ if !is_json => json::string(&value),
            // Earlier exports have quotes around the base64 of a document.
            _ if !encoding.is_empty() => json::string(value.trim_matches('"')),
            // An item's JSON can't carry the white space around a document.
            Ok(document) if document != value && value.contains('\n') => {
                encoding = "base64";
                json::string(&STANDARD.encode(&value))
            }
            Ok(document) => document.to_owned(),
            Err(error) => {
                let respelled = boolean(&value).map_or_else(
                    || self.decimal.read(&value),
                    |boolean| Ok(Some(boolean.to_owned())),
                );
                let respelled = respelled
                    .and_then(|json| json.ok_or_else(|| format!("the value is not JSON: {error}")));
                respelled
                    .map_err(|reason| self.header.fault(self.value.unwrap_or_default(), &reason))?
            }
        };
        let more = [("encoding", encoding), ("content_type", content_type)]
            .into_iter()
            .filter(|(_, text)| !text.is_empty());
        Ok(std::iter::once(("value", value))
            .chain(more.map(|(name, text)| (name, json::string(text))))
            .collect())
    }
}

/// A time, and what was assumed of it.
fn expiry(cell: &str) -> Result<(Timestamp, Option<&'static str>), String> {
    if let Ok(time) = cell.parse() {
        return Ok((time, None));
    }
    let time = cell
        .parse::<DateTime>()
        .ok()
        .filter(|_| cell.contains('-'))
        .and_then(|time| TimeZone::UTC.to_timestamp(time).ok());
    time.map(|time| (time, Some(NO_ZONE)))
        .ok_or_else(|| format!("{cell:?} is no time like 2026-11-22T21:00:00Z or 2026-11-22 21:00"))
}
