//! Options that control how an import converts CSV rows or JSON records into entries.

use crate::table::CsvDialect;

#[derive(Debug, Clone)]
pub struct RowOptions {
    /// The column, JSON member or JSON pointer that holds the key. If set, each row is stored as a
    /// JSON document.
    pub key: Option<String>,
    /// Whether each document contains its key field. By default, a JSON row does and a CSV row does
    /// not.
    pub keeps_key_field: Option<bool>,
    /// Text that is prepended to every key.
    pub prefix: Option<String>,
    /// The columns whose cells are stored as numbers.
    pub numbers: Vec<String>,
    pub dialect: CsvDialect,
}

impl RowOptions {
    pub(crate) fn prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or_default()
    }

    /// Returns whether any CSV-only option is set.
    pub(crate) fn has_csv_options(&self) -> bool {
        !self.numbers.is_empty() || self.dialect != CsvDialect::default()
    }
}
