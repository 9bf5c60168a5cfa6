//! Imports entries into a kvstore server and exports them from it, through the Rust client.
//!
//! [`ImportOptions`] and [`ExportOptions`] stream their data, retry while the server is
//! unavailable, and can resume after an interruption. The caller parses the arguments and shows the
//! progress through [`Frontend`].

mod amount;
mod append_line;
mod cache_prefixes;
mod compression;
mod export;
mod files;
mod fitting;
mod frontend;
mod import;
mod json;
mod large_line;
mod library_line;
mod limits;
mod named_key;
mod paged_hash;
mod resume_file;
mod retry;
mod small_hash;
mod stored_libraries;
mod table;

pub use amount::{ProgressAmount, ProgressTotal, ProgressUnit};
pub use export::{ExportDestination, ExportFormat, ExportOptions, ExportOutput, PassOutcome};
pub use files::{read_error_message, write_error_message};
pub use fitting::{AppendTarget, ItemsRequest, is_body_too_large, send_items};
pub use frontend::{Frontend, MessageSink, ProgressReporter, StopSignals};
pub use import::{
    ImportBatchError, ImportFormat, ImportOptions, ImportOutcome, ImportReport, ImportTotals, Loss,
    OpenedSource, RowOptions, SourceChanges,
};
pub use json::explain_syntax_error;
pub use limits::{IMPORT_BATCH_BYTES_MAX, IMPORT_BATCH_ITEMS_MAX};
pub use named_key::NamedKey;
pub use stored_libraries::{ServerLibrary, read_libraries, store_libraries};
pub use table::{CsvDialect, number::DecimalSeparator};
