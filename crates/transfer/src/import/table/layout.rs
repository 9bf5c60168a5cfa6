//! Assigns a meaning to each column of a CSV import.
//!
//! The kind of the header determines where a row's value comes from:
//!
//! - `Entries`: the `value` cell holds the whole value.
//! - `Rows`: the named columns are *field columns*, whose cells become the fields of a document.
//! - `Columns`: the file comes from `export --columns`. A row uses either its field columns or its
//!   `kv:value` cell.
//!
//! A *reserved* column, such as `ttl`, describes the item instead of holding a document field.

use anyhow::{Context, ensure};

use super::header::{CsvHeader, CsvKind};
use crate::{
    import::rows::options::RowOptions,
    table::{
        RESERVED_PREFIX, csv_escape::unescape, number::DecimalSeparator,
        number_reader::NumberReader,
    },
};

pub(super) struct ColumnLayout<'a> {
    pub(super) header: &'a CsvHeader,
    pub(super) numbers: NumberReader,
    pub(super) reserved: ReservedColumns,
    pub(super) fields: Vec<FieldColumn>,
    /// The indexes of the columns that are ignored.
    pub(super) ignored: Vec<usize>,
    /// The minimum number of cells in a valid row.
    pub(super) cells_min: usize,
    /// The number of columns up to the last one that has a name.
    pub(super) width: usize,
}

/// The index of each reserved column that the file has.
#[derive(Default)]
pub(super) struct ReservedColumns {
    pub(super) value: Option<usize>,
    pub(super) encoding: Option<usize>,
    pub(super) content_type: Option<usize>,
    pub(super) ttl: Option<usize>,
    pub(super) expires_at: Option<usize>,
    /// The column in which an export writes its hints for undoing escapes and number formatting.
    pub(super) guard: Option<usize>,
}

pub(super) struct FieldColumn {
    /// The index of the column.
    pub(super) at: usize,
    pub(super) name: String,
    /// Whether `--numbers` names the column, so that its cells become numbers instead of strings.
    pub(super) has_numbers: bool,
}

impl<'a> ColumnLayout<'a> {
    pub(super) fn new(header: &'a CsvHeader, options: &RowOptions) -> anyhow::Result<Self> {
        header.check()?;
        let keeps_key = options.keeps_key_field == Some(true);
        ensure!(
            !keeps_key || header.kind == CsvKind::Rows,
            "--key-field does not apply to an export, whose documents are complete; omit it"
        );
        let number_columns = number_columns(header, &options.numbers)?;

        let mut reserved = ReservedColumns::find(header);
        let mut dialect = options.dialect;
        if header.is_from_database() {
            reserved.guard = None;
            dialect.decimal.get_or_insert(DecimalSeparator::Point);
        }

        let mut fields = Vec::new();
        let mut ignored = Vec::new();
        for (at, name) in header.names.iter().enumerate() {
            let is_only_key = at == header.key && !keeps_key;
            if is_only_key || reserved.contains(at) {
                continue;
            }

            match header.kind {
                CsvKind::Rows if !name.is_empty() => {
                    let has_numbers = number_columns.contains(&at);
                    fields.push(FieldColumn { at, name: name.clone(), has_numbers });
                }
                CsvKind::Columns if !name.is_empty() => {
                    fields.push(FieldColumn { at, name: unescape(name), has_numbers: false })
                }
                _ => ignored.push(at),
            }
        }

        // A row must reach the key column. It must also reach the `value` column in a file of
        // entries, and the last named column in any other file.
        let last_named = header.names.iter().rposition(|name| !name.is_empty());
        let last_required =
            if header.kind == CsvKind::Entries { reserved.value } else { last_named };
        let cells_min = 1 + last_required.unwrap_or_default().max(header.key);

        Ok(Self {
            header,
            numbers: NumberReader::new(dialect, header.delimiter),
            reserved,
            fields,
            ignored,
            cells_min,
            width: 1 + last_named.unwrap_or_default(),
        })
    }

    /// Returns whether any cell can be read as a number.
    pub(super) fn has_numbers(&self) -> bool {
        self.reserved.content_type.is_some()
            || self.header.kind == CsvKind::Columns
            || self.fields.iter().any(|field| field.has_numbers)
    }
}

/// Returns the indexes of the columns in `--numbers`.
fn number_columns(header: &CsvHeader, names: &[String]) -> anyhow::Result<Vec<usize>> {
    ensure!(
        names.is_empty() || header.kind == CsvKind::Rows,
        "--numbers is not needed for an export, which already preserves number types; omit it"
    );

    let columns = names.iter().map(|name| {
        header
            .position(name.trim())
            .with_context(|| format!("the column {name:?} in --numbers is not in the header"))
    });
    columns.collect()
}

impl ReservedColumns {
    fn find(header: &CsvHeader) -> Self {
        let prefix = match header.kind {
            CsvKind::Entries => "",
            CsvKind::Columns => RESERVED_PREFIX,
            CsvKind::Rows => return Self::default(),
        };

        Self {
            value: header.position(&format!("{prefix}value")),
            encoding: header.position(&format!("{prefix}encoding")),
            content_type: header.position(&format!("{prefix}content_type")),
            ttl: header.position(&format!("{prefix}ttl")),
            expires_at: header.position(&format!("{prefix}expires_at")),
            guard: header.position(&format!("{prefix}guard")),
        }
    }

    fn contains(&self, column: usize) -> bool {
        let Self { value, encoding, content_type, ttl, expires_at, guard } = *self;
        [value, encoding, content_type, ttl, expires_at, guard].contains(&Some(column))
    }
}
