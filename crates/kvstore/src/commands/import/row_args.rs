//! The options that make documents of rows: of a table, or of the JSON that another database exports.

use clap::Args;
use kvstore_transfer::RowOptions;

use crate::client_args::transfer::DialectArgs;

#[derive(Debug, Clone, Args)]
pub(super) struct RowArgs {
    /// Make a document of each row, with this column as its key. Of rows in JSON: a member, or a pointer such as /Item/pk/S
    #[arg(long, value_name = "COLUMN", conflicts_with_all = ["from_redis", "with_metadata"])]
    pub(super) key: Option<String>,

    /// Put this before the key of each row
    #[arg(long, short, value_name = "TEXT", conflicts_with = "from_redis")]
    pub(super) prefix: Option<String>,

    /// The columns that hold numbers, with commas between them; other cells stay text
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',', requires = "key")]
    pub(super) numbers: Vec<String>,

    #[command(flatten)]
    pub(super) dialect: DialectArgs,
}

impl From<&RowArgs> for RowOptions {
    fn from(args: &RowArgs) -> Self {
        Self { key: args.key.clone(), prefix: args.prefix.clone(), numbers: args.numbers.clone(), dialect: args.dialect.into() }
    }
}
