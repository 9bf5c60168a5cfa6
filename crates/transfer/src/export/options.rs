//! The options of an export, and the listing query and output format that follow from them.

use std::{path::PathBuf, time::Duration};

use anyhow::ensure;
use kvstore_client::PageQuery;
use kvstore_types::Key;
use parking_lot::Mutex;

use super::{
    columns::ExportColumns, csv_layout::CsvLayout, entry_format::ExportEntryFormat,
    state::ExportPlan,
};
use crate::{compression::Compression, files::is_redis_url, table::CsvDialect};

/// The options of an export. Call [`ExportOptions::validate`], [`ExportOptions::open_destination`]
/// and [`ExportOptions::run`] in that order.
#[derive(Debug)]
pub struct ExportOptions {
    /// The output file. `None` or `-` selects standard output.
    pub file: Option<PathBuf>,
    pub prefix: Option<String>,
    /// The first key of the range, inclusive.
    pub start: Option<Key>,
    /// The last key of the range, inclusive.
    pub end: Option<Key>,
    pub format: ExportFormat,
    /// Writes one CSV column for each member of the JSON documents.
    pub columns: bool,
    pub dialect: CsvDialect,
    /// Starts a CSV file with a byte order mark.
    pub bom: bool,
    /// Removes line breaks from JSON documents instead of encoding them as base64.
    pub compact: bool,
    /// Includes versions, revisions and timestamps.
    pub with_metadata: bool,
    /// Leaves out the data that the server cannot read, and reports it.
    pub skip_unreadable: bool,
    /// Reads each page with its own request instead of reading one snapshot.
    pub allow_changes: bool,
    /// Continues an interrupted export to the same file.
    pub resume: bool,
    /// Replaces an existing file.
    pub force: bool,
    /// Reads the range without writing anything.
    pub dry_run: bool,
    /// How long to keep retrying while the server is unavailable.
    pub retry_for: Duration,
}

/// The format of an export's output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExportFormat {
    Ndjson,
    Csv,
    Resp,
}

impl ExportOptions {
    /// Checks that the options are compatible with the format.
    ///
    /// # Errors
    /// Fails if an option does not apply to the format.
    pub fn validate(&self) -> anyhow::Result<()> {
        ensure!(
            !self.file.as_deref().is_some_and(is_redis_url),
            "the output is a Redis URL instead of a file; export with --format resp, and load the \
             result with `redis-cli --pipe`"
        );

        let has_csv_option = self.columns || self.bom || self.dialect != CsvDialect::default();
        ensure!(
            self.format == ExportFormat::Csv || !has_csv_option,
            "--columns, --delimiter, --decimal and --bom require --format csv"
        );

        ensure!(
            self.format == ExportFormat::Ndjson || !self.compact,
            "--compact only applies to NDJSON; the other formats contain documents unchanged"
        );
        Ok(())
    }

    /// Returns whether the output is standard output.
    pub fn to_stdout(&self) -> bool {
        self.file.as_ref().is_none_or(|file| file.as_os_str() == "-")
    }

    /// Returns whether the range is read from one snapshot, which cannot be resumed. Unreadable data
    /// can only be skipped with separate requests.
    pub const fn reads_snapshot(&self) -> bool {
        !self.allow_changes && !self.skip_unreadable
    }

    pub(super) fn is_whole_store(&self) -> bool {
        let has_prefix = self.prefix.as_ref().is_some_and(|prefix| !prefix.is_empty());
        !has_prefix && self.start.is_none() && self.end.is_none()
    }

    pub(super) fn page_query(&self, after: Option<Key>) -> PageQuery {
        PageQuery {
            start: self.start.clone(),
            end: self.end.clone(),
            after,
            prefix: self.prefix.clone(),
            ..PageQuery::default()
        }
    }

    pub(super) fn compression(&self) -> Compression {
        self.file.as_deref().map_or(Compression::None, Compression::from_path)
    }

    pub(super) fn output_format(&self, columns: Option<Vec<String>>) -> ExportEntryFormat {
        let delimiter = self.dialect.delimiter.unwrap_or(b',');
        match self.format {
            ExportFormat::Csv => ExportEntryFormat::Csv(CsvLayout {
                delimiter,
                decimal: self.dialect.decimal(delimiter),
                // A semicolon is the delimiter for Excel with decimal commas, and Excel needs the
                // byte order mark to recognize UTF-8.
                has_bom: self.bom || delimiter == b';',
                columns: columns.map(ExportColumns::from_names),
            }),
            ExportFormat::Resp => ExportEntryFormat::Resp(Mutex::default()),
            ExportFormat::Ndjson => self.ndjson_format(),
        }
    }

    const fn ndjson_format(&self) -> ExportEntryFormat {
        if self.with_metadata {
            ExportEntryFormat::WithMetadata
        } else if self.compact {
            ExportEntryFormat::CompactValues
        } else {
            ExportEntryFormat::Values
        }
    }

    /// Returns the options that must be the same when an export is resumed.
    pub(super) fn plan(&self, server: &str) -> ExportPlan {
        ExportPlan {
            server: server.to_owned(),
            prefix: self.prefix.clone(),
            start: self.start.as_ref().map(|key| key.as_str().to_owned()),
            end: self.end.as_ref().map(|key| key.as_str().to_owned()),
            with_metadata: self.with_metadata,
            compression: self.compression().as_str().to_owned(),
            is_table: self.format == ExportFormat::Csv,
            layout: self.layout_flags(),
            allows_changes: !self.reads_snapshot(),
        }
    }

    /// Returns the formatting options in command-line syntax.
    fn layout_flags(&self) -> String {
        let mut layout = String::new();
        if self.columns {
            layout.push_str(" --columns");
        }
        if self.bom {
            layout.push_str(" --bom");
        }
        if self.compact {
            layout.push_str(" --compact");
        }
        if self.format == ExportFormat::Resp {
            layout.push_str(" --format resp");
        }
        if let Some(delimiter) = self.dialect.delimiter {
            layout.push_str(&format!(" --delimiter {:?}", char::from(delimiter)));
        }
        if let Some(decimal) = self.dialect.decimal {
            layout.push_str(&format!(" --decimal {}", decimal.as_str()));
        }
        layout
    }
}
