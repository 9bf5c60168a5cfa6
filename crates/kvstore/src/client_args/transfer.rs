//! Command-line options that `kvstore import` and `kvstore export` share.

use std::time::Duration;

use clap::{Args, ValueEnum};
use kvstore_transfer::CsvDialect;

use crate::limits::TRANSFER_RETRY_SECONDS_DEFAULT;

/// The retry option of `import` and `export`.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct RetryArgs {
    /// How long to keep retrying while the server is unavailable or overloaded
    #[arg(long, value_name = "SECONDS", default_value_t = TRANSFER_RETRY_SECONDS_DEFAULT)]
    retry_for: u64,
}

impl RetryArgs {
    pub(crate) const fn duration(self) -> Duration {
        Duration::from_secs(self.retry_for)
    }
}

/// Options that describe a CSV dialect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Args)]
pub(crate) struct DialectArgs {
    /// CSV field delimiter: a comma, a semicolon, `|` or `tab`
    #[arg(long, value_name = "CHAR", value_parser = parse_delimiter, help_heading = "CSV options")]
    pub(crate) delimiter: Option<u8>,

    /// CSV decimal separator [default: detected on import, else a comma if the delimiter is a
    /// semicolon, else a point]
    ///
    /// All numbers of an import must use the same separator. Without this option, an import takes
    /// the separator from the first unambiguous number. If there is no such number, or if the
    /// command is an export, the delimiter decides. A semicolon selects a decimal comma, and any
    /// other delimiter selects a decimal point.
    #[arg(long, value_name = "CHAR", help_heading = "CSV options")]
    pub(crate) decimal: Option<DecimalSeparatorArg>,
}

impl From<DialectArgs> for CsvDialect {
    fn from(args: DialectArgs) -> Self {
        let decimal = args.decimal.map(|decimal| match decimal {
            DecimalSeparatorArg::Point => kvstore_transfer::DecimalSeparator::Point,
            DecimalSeparatorArg::Comma => kvstore_transfer::DecimalSeparator::Comma,
        });
        Self { delimiter: args.delimiter, decimal }
    }
}

/// The decimal separator in a CSV file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum DecimalSeparatorArg {
    #[value(name = ".")]
    Point,
    #[value(name = ",")]
    Comma,
}

fn parse_delimiter(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [character @ (b',' | b';' | b'\t' | b'|')] => Ok(*character),
        _ => Err("expected one of , ; | or tab".into()),
    }
}
