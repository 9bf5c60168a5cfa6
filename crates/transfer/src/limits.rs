//! Size and count limits for import and export.

use kvstore_types::limits::BODY_BYTES_MAX_DEFAULT;

/// Bytes of a line of an import: what becomes of it must fit into the body of a request.
pub(crate) const IMPORT_LINE_BYTES_MAX: usize = BODY_BYTES_MAX_DEFAULT;
/// Items of a batch of an import.
pub const IMPORT_BATCH_ITEMS_MAX: usize = 1_000;
/// Bytes of the items of a batch of an import, unless one item alone has more.
pub const IMPORT_BATCH_BYTES_MAX: usize = 1 << 20;
/// Batches of an import that are under way at one time.
pub(crate) const IMPORT_BATCHES_IN_FLIGHT_MAX: usize = 4;
/// Wrong lines that an import shows; the rest are counted.
pub(crate) const IMPORT_ERRORS_SHOWN_MAX: u64 = 20;
/// Keys that an import names of entries that lost something; the rest are counted.
pub(crate) const IMPORT_LOSSES_SHOWN_MAX: usize = 5;
/// Lines among which the header of a table is looked for: titles may come before it.
pub(crate) const IMPORT_HEADER_LINES_MAX: usize = 10;
/// Bytes in which it is looked for: enough for the widest header of an export.
pub(crate) const IMPORT_HEADER_BYTES_MAX: usize = 1 << 20;
/// Cells of a row: the columns that Excel and LibreOffice have.
pub(crate) const IMPORT_CELLS_MAX: usize = 16_384;
/// Keys of rows with which later ones are compared, to report a key that comes again.
pub(crate) const IMPORT_KEYS_COMPARED_MAX: usize = 3_000_000;
/// Bytes of a single object from a pipe, which waits in a temporary file until its end has come.
pub(crate) const IMPORT_SPOOL_BYTES_MAX: u64 = 16 << 30;
/// Members that get a column of their own; a document with another one is written into one cell.
pub(crate) const EXPORT_COLUMNS_MAX: usize = 1_000;
/// Bytes of the name of such a member.
pub(crate) const EXPORT_COLUMN_NAME_BYTES_MAX: usize = 255;
/// The longest cell that Excel keeps, in units of UTF-16.
pub(crate) const SPREADSHEET_CELL_UNITS_MAX: usize = 32_767;
/// About how many bytes an export asks for at one time.
pub(crate) const EXPORT_PAGE_BYTES: usize = 4 << 20;
