//! The formats that an import reads, as `--format` names them and as they are detected.

use super::{
    rows::{json::RowSource, options::RowOptions},
    table::CsvHeader,
};

/// The format of an import's input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImportFormat {
    Ndjson,
    Etcd,
    Consul,
    Map,
    Csv,
    /// The text format of `COPY`.
    Postgres,
    /// The output of `mysql --batch` or `INTO OUTFILE`.
    Mysql,
    /// Tab-separated text without quotes or escapes.
    Tsv,
}

/// A detected format, with the parameters that its reader needs.
#[derive(Clone)]
pub(super) enum DetectedFormat {
    /// Items, one on each line or in a JSON array.
    Lines,
    /// Items that can each span several lines.
    IndentedItems,
    Rows(RowSource),
    Map,
    Etcd,
    Consul,
    Csv(CsvHeader),
}

/// Returns the format for JSON rows, or `None` if `--key` is not set.
pub(super) fn rows_format(args: &RowOptions, rows_field: Option<&str>) -> Option<DetectedFormat> {
    Some(DetectedFormat::Rows(RowSource {
        key: args.key.clone()?,
        keeps_key_field: args.keeps_key_field.unwrap_or(true),
        rows_field: rows_field.map(str::to_owned),
    }))
}
