//! Imports entries into a kvstore server and exports them from it, through the Rust client.
//!
//! [`Import`] and [`Export`] stream their data, retry while the server is unavailable, and can resume after an interruption. The caller
//! parses the arguments and shows the progress through [`Frontend`]. The crate also exports the text and progress helpers that it shares
//! with the rest of the command line.

mod amount;
mod compression;
mod escape;
mod export;
mod files;
mod frontend;
mod import;
mod json;
mod limits;
mod resume_file;
mod retry;
mod table;
mod text_encoding;
mod wording;

pub use amount::{Amount, Items, Total};
pub use escape::{escape, escape_for_terminal, escape_json, escape_lines};
pub use export::{Export, Exported, Format as ExportFormat, PassEnd, Place};
pub use files::{cant_read, cant_write};
pub use frontend::{Frontend, Messages, ProgressReporter, StopSignals};
pub use import::{
    BatchError, Ending, Format as ImportFormat, Import, Imported, OpenedSource, RowOptions, Totals,
};
pub use limits::{IMPORT_BATCH_BYTES_MAX, IMPORT_BATCH_ITEMS_MAX};
pub use table::{Dialect, number::Decimal};
pub use text_encoding::decode;
pub use wording::{counted, entries, shorten};
