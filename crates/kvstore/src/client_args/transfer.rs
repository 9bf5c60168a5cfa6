//! Command-line options that `kvstore import` and `kvstore export` share.

use std::time::Duration;

use clap::{Args, ValueEnum};
use kvstore_transfer::Dialect;

use crate::limits::TRANSFER_RETRY_SECONDS_DEFAULT;

/// How long a transfer waits for its server.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct RetryArgs {
    /// Seconds for which a server that went away, or asks to come later, is waited for
    #[arg(long, value_name = "SECONDS", default_value_t = TRANSFER_RETRY_SECONDS_DEFAULT)]
    retry_for: u64,
}

impl RetryArgs {
    pub(crate) const fn duration(self) -> Duration {
        Duration::from_secs(self.retry_for)
    }
}

/// How a table is written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Args)]
pub(crate) struct DialectArgs {
    /// Of a table: the sign between cells, one of , ; | and tab
    #[arg(long, value_name = "SIGN", value_parser = parse_delimiter)]
    pub(crate) delimiter: Option<u8>,

    /// Of a table: the decimal sign [default: a comma where the delimiter is a semicolon, else a point]
    #[arg(long, value_name = "SIGN")]
    pub(crate) decimal: Option<Decimal>,
}

impl From<DialectArgs> for Dialect {
    fn from(args: DialectArgs) -> Self {
        let decimal = args.decimal.map(|decimal| match decimal {
            Decimal::Point => kvstore_transfer::Decimal::Point,
            Decimal::Comma => kvstore_transfer::Decimal::Comma,
        });
        Self { delimiter: args.delimiter, decimal }
    }
}

/// The sign before the decimals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Decimal {
    #[value(name = ".", alias = "point")]
    Point,
    #[value(name = ",", alias = "comma")]
    Comma,
}

fn parse_delimiter(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [sign @ (b',' | b';' | b'\t' | b'|')] => Ok(*sign),
        _ => Err("give one of , ; | and tab".into()),
    }
}
