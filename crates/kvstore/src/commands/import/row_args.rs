//! The options for importing rows as documents, either from CSV or from the JSON export of another
//! database.

use clap::{Args, ValueEnum};
use kvstore_transfer::RowOptions;

use crate::client_args::transfer::DialectArgs;

#[derive(Debug, Clone, Args)]
pub(super) struct RowArgs {
    /// Store each CSV or JSON row as a JSON object, using this column or field as the key
    ///
    /// For JSON rows, specify a field name or a JSON pointer such as `/Item/pk/S`.
    #[arg(long, value_name = "COLUMN", conflicts_with_all = ["from_redis", "with_metadata"], help_heading = "Input options")]
    pub(super) key: Option<String>,

    /// Whether each stored row contains the field that `--key` names [default: keep for JSON, drop
    /// for CSV]
    #[arg(long, value_name = "ACTION", requires = "key", help_heading = "Input options")]
    key_field: Option<KeyFieldArg>,

    /// Prefix to add to every key
    ///
    /// In an import from Redis, each key normally keeps its database number. A prefix such as
    /// `db5:` instead copies the database that the Redis URL names into database 5. If the URL
    /// names none, only database 0 is copied into database 5. The keys of other databases then keep
    /// their database number and get the prefix in their names.
    #[arg(long, short, value_name = "PREFIX", help_heading = "Input options")]
    pub(super) prefix: Option<String>,

    /// Comma-separated columns to store as numbers instead of strings
    #[arg(
        long,
        value_name = "COLUMNS",
        value_delimiter = ',',
        requires = "key",
        help_heading = "CSV options"
    )]
    pub(super) numbers: Vec<String>,

    #[command(flatten)]
    pub(super) dialect: DialectArgs,
}

/// What happens to the field of a row that contains its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum KeyFieldArg {
    Keep,
    Drop,
}

impl From<&RowArgs> for RowOptions {
    fn from(args: &RowArgs) -> Self {
        Self {
            key: args.key.clone(),
            keeps_key_field: args.key_field.map(|action| action == KeyFieldArg::Keep),
            prefix: args.prefix.clone(),
            numbers: args.numbers.clone(),
            dialect: args.dialect.into(),
        }
    }
}
