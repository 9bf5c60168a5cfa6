//! Reads items from NDJSON or from a JSON array.

use anyhow::Context;
use kvstore_client::{ImportLine, Lines};
use kvstore_storage::{Clock, SystemClock};

use super::{
    append::{is_append_line, parse_append_line},
    batcher::{Batcher, ParsedLine, SourceRecord},
    input::ImportInput,
    losses::{TTL_CLAMPED, UNKNOWN_FIELDS},
    other_items::{TranslateError, TranslatedItem, translate},
    record_splitter::{RecordSplitter, SplitResult},
};
use crate::{json::RawFields, limits::IMPORT_LINE_BYTES_MAX};

/// Passes every line or item to the batcher.
///
/// `parse_mode` is called for each line, because a TTL is computed relative to the time at which
/// its line is read.
pub(super) fn read(
    input: &mut ImportInput,
    parse_mode: impl Fn() -> Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    let mut json = Vec::new();
    let mut splitter = RecordSplitter::new(input.reader());
    loop {
        json.clear();
        json.shrink_to(JSON_BUFFER_RETAINED_BYTES);
        let split = splitter.next(batcher).with_context(|| {
            format!("{} {}: cannot read the input", batcher.unit(), batcher.next_line())
        });
        let (parsed, data_loss) = match split {
            Ok(SplitResult::End) => return Ok(()),
            Ok(SplitResult::Record) => parse_line(splitter.text(), parse_mode(), &mut json),
            Ok(SplitResult::LastLine) => match parse_line(splitter.text(), parse_mode(), &mut json)
            {
                (ParsedLine::Invalid(reason), _) => (
                    ParsedLine::Invalid(format!(
                        "{reason}; this is the last line and it has no line break, so the input \
                         may be truncated"
                    )),
                    None,
                ),
                valid => valid,
            },
            Ok(SplitResult::TooLong) => (ParsedLine::Invalid(too_long()), None),
            Ok(SplitResult::Truncated) => (
                ParsedLine::Invalid("the input ends inside the array and may be truncated".into()),
                None,
            ),
            Err(error) => {
                // The entries before the error are valid, so store them.
                batcher.flush()?;
                return Err(error);
            }
        };
        batcher.push(SourceRecord { raw: splitter.raw(), parsed, data_loss })?;
    }
}

/// If a long item grows the buffer beyond this size, the buffer is shrunk afterwards.
const JSON_BUFFER_RETAINED_BYTES: usize = 1 << 20;

/// Parses a line as a kvstore item, or else as an item of another supported program. Also returns a
/// description of any data that is lost.
pub(super) fn parse_line<'a>(
    line: &[u8],
    parse_mode: Lines,
    json: &'a mut Vec<u8>,
) -> (ParsedLine<'a>, Option<&'static str>) {
    json.clear();
    let text = line.trim_ascii();
    if text.is_empty() {
        return (ParsedLine::Blank, None);
    }
    match ImportLine::parse(text, parse_mode) {
        Ok(item) if item.has_expired => (ParsedLine::Expired { key: item.key }, None),
        Ok(item) => {
            item.write_to(json);
            let data_loss = item
                .expires_earlier
                .then_some(TTL_CLAMPED)
                .or_else(|| item.has_later_members.then_some(UNKNOWN_FIELDS));
            (ParsedLine::Item { key: item.key, json }, data_loss)
        }
        Err(_) if is_append_line(text) => {
            let now = match parse_mode {
                Lines::Puts(now) => now,
                Lines::Entries => SystemClock::default().now(),
            };
            let request = parse_append_line(text, now).map(Box::new);
            (request.map_or_else(ParsedLine::InvalidAppend, ParsedLine::Append), None)
        }
        Err(error) => match str::from_utf8(text)
            .map_err(|_| TranslateError::UnknownFormat)
            .and_then(translate)
        {
            Ok(TranslatedItem { item, data_loss }) => {
                match ImportLine::parse(item.as_bytes(), parse_mode) {
                    Ok(item) if item.has_expired => (ParsedLine::Expired { key: item.key }, None),
                    Ok(item) => {
                        item.write_to(json);
                        (
                            ParsedLine::Item { key: item.key, json },
                            data_loss.or_else(|| item.expires_earlier.then_some(TTL_CLAMPED)),
                        )
                    }
                    Err(error) => (ParsedLine::Invalid(error.to_string()), None),
                }
            }
            Err(TranslateError::UnknownFormat) if is_row(text) => (
                ParsedLine::Invalid(format!(
                    "{error}; to store each row as a document, specify the key field, for example \
                     --key id"
                )),
                None,
            ),
            Err(TranslateError::UnknownFormat) => (ParsedLine::Invalid(error.to_string()), None),
            Err(TranslateError::Unsupported(reason)) => (ParsedLine::Unsupported(reason), None),
            Err(TranslateError::Invalid(reason)) => (ParsedLine::Invalid(reason), None),
        },
    }
}

/// Returns whether the line is an object that has neither a `key` nor a `value` field.
fn is_row(text: &[u8]) -> bool {
    str::from_utf8(text)
        .ok()
        .and_then(RawFields::parse)
        .is_some_and(|fields| fields.get("key").or(fields.get("value")).is_none())
}

fn too_long() -> String {
    format!(
        "the entry exceeds the import limit of {IMPORT_LINE_BYTES_MAX} bytes; store it with \
         `kvstore put KEY --file FILE`, and make sure that the server's --max-value-bytes and \
         --max-body-bytes allow it"
    )
}
