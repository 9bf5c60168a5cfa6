//! The forms in which an export writes entries.

use anyhow::Context;
use parking_lot::Mutex;

use super::{csv_layout::CsvLayout, line::write_compact, redis_commands::RedisCommandWriter};
use crate::large_line::end_line;

/// The output format of an entry.
pub(super) enum ExportEntryFormat {
    /// NDJSON with the fields needed to store the same value under the same key in another store.
    Values,
    /// Like `Values`, but multi-line documents are written on one line instead of as base64.
    CompactValues,
    /// NDJSON with all metadata.
    WithMetadata,
    /// CSV with the same fields as `Values`.
    Csv(CsvLayout),
    /// Commands for `redis-cli --pipe`.
    Resp(Mutex<RedisCommandWriter>),
}

impl ExportEntryFormat {
    /// Converts the last NDJSON line in `lines` to this format. That line begins at `start` and has
    /// no line break yet. `scratch` is a buffer that is reused between calls.
    pub(super) fn finish_line(
        &self,
        lines: &mut Vec<u8>,
        start: usize,
        scratch: &mut Vec<u8>,
    ) -> anyhow::Result<()> {
        match self {
            Self::Values | Self::WithMetadata => end_line(lines, start),
            Self::CompactValues => {
                take_last_line(lines, start, scratch)?;
                write_compact(scratch, lines)?;
                end_line(lines, start);
            }
            Self::Csv(table) => {
                take_last_line(lines, start, scratch)?;
                table.write_row(scratch, lines)?;
            }
            Self::Resp(writer) => {
                take_last_line(lines, start, scratch)?;
                writer.lock().write_line(scratch, lines)?;
            }
        }
        Ok(())
    }

    /// Converts the NDJSON lines of a large collection to this format.
    pub(super) fn convert_collection(&self, lines: Vec<u8>) -> anyhow::Result<Vec<u8>> {
        let Self::Resp(writer) = self else { return Ok(lines) };
        let mut commands = Vec::with_capacity(lines.len());
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            writer.lock().write_line(line, &mut commands)?;
        }
        Ok(commands)
    }
}

/// Moves the last line, which begins at `start`, from `lines` to `taken`.
fn take_last_line(lines: &mut Vec<u8>, start: usize, taken: &mut Vec<u8>) -> anyhow::Result<()> {
    taken.clear();
    taken.extend_from_slice(last_line(lines, start)?);
    lines.truncate(start);
    Ok(())
}

/// Returns the last line of the buffer, which begins at `start`.
pub(super) fn last_line(lines: &[u8], start: usize) -> anyhow::Result<&[u8]> {
    lines.get(start..).context("internal error: an exported line starts outside the buffer")
}
