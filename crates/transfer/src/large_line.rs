//! Marks the exported lines that exceed the usual limit of an import. The import can then read them,
//! and still reject any other oversized line before it has used much memory.

use crate::limits::IMPORT_LINE_BYTES_MAX;

pub(crate) const MARKED_START: &[u8] = b"{\"large\":true,\"key\":";
/// An editor may add a byte order mark and a carriage return.
const EDITOR_BYTES_MAX: usize = "\u{feff}\r".len();

/// Ends the object at `start`, whose first field is `key`, and marks the line if necessary.
pub(crate) fn end_line(lines: &mut Vec<u8>, start: usize) {
    lines.push(b'\n');
    if lines.len() - start + EDITOR_BYTES_MAX > IMPORT_LINE_BYTES_MAX {
        lines.splice(start..start + "{\"key\":".len(), MARKED_START.iter().copied());
    }
}
