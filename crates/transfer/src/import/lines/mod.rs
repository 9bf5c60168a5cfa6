//! Reads items from NDJSON or from a JSON array.

mod errors;
mod paged_hash;
pub(super) mod parser;
mod splitter;

use anyhow::Context;
use kvstore_client::Lines;
use kvstore_types::Key;

use self::{
    errors::syntax_error_cause,
    parser::parse_line,
    splitter::{RecordSplitter, SplitResult},
};
use super::{
    batcher::Batcher,
    input::ImportInput,
    other_stores::ConsulItem,
    record::{ParsedLine, SourceRecord},
};
use crate::limits::IMPORT_LINE_BYTES_MAX;

/// The warning for an ordinary item in an input that starts with a Consul entry. The item may be a
/// Consul entry that lacks `flags`, in which case its value is still encoded as base64.
const NOT_CONSUL_WARNING: &str =
    "did not have the Consul format of the first entry, so the value was not decoded";
const TRUNCATED_ARRAY: &str = "the input ends inside the array and may be truncated";

/// If a long item grows the buffer beyond this size, the buffer is shrunk afterwards.
const JSON_BUFFER_RETAINED_BYTES: usize = 1 << 20;

/// Passes every line or item to the batcher.
///
/// `parse_mode` is called for each line, because it contains the current time.
pub(super) fn read(
    input: &mut ImportInput,
    parse_mode: impl Fn() -> Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    let mut json = Vec::new();
    let mut splitter = RecordSplitter::new(input.reader());
    let mut consul_check = ConsulCheck::default();

    loop {
        json.clear();
        json.shrink_to(JSON_BUFFER_RETAINED_BYTES);

        let split = splitter.next(batcher).with_context(|| {
            format!("{} {}: cannot read the input", batcher.unit(), batcher.next_line())
        });
        let parsed = match split {
            Ok(SplitResult::End) => return Ok(()),
            Ok(SplitResult::Record) => parse_line(splitter.text(), parse_mode(), &mut json),
            Ok(SplitResult::LastLine) => parse_last_line(splitter.text(), parse_mode(), &mut json),
            Ok(SplitResult::TooLong) => ParsedLine::Invalid(too_long()),
            Ok(SplitResult::Truncated) => ParsedLine::Invalid(TRUNCATED_ARRAY.into()),
            Err(error) => {
                // The entries before the error are valid, so store them.
                batcher.flush()?;
                return Err(error);
            }
        };

        if let ParsedLine::Item { key, .. } = &parsed {
            consul_check.check_item(splitter.text(), key, batcher);
        }
        batcher.push(SourceRecord { raw: splitter.raw(), parsed })?;
    }
}

/// Parses a final line that has no line break, which is a likely reason for an error.
fn parse_last_line<'a>(line: &[u8], parse_mode: Lines, json: &'a mut Vec<u8>) -> ParsedLine<'a> {
    match parse_line(line, parse_mode, json) {
        // Suggest a truncation only if the line has no syntax error before its end.
        ParsedLine::Invalid(reason) if syntax_error_cause(line).is_none() => {
            let reason = format!(
                "{reason}; this is the last line and it has no line break, so the input may be \
                 truncated"
            );
            ParsedLine::Invalid(reason)
        }
        other => other,
    }
}

fn too_long() -> String {
    format!(
        "the entry exceeds the import limit of {IMPORT_LINE_BYTES_MAX} bytes; store it with \
         `kvstore put KEY --file FILE`, and make sure that the server's --max-value-bytes and \
         --max-body-bytes allow it"
    )
}

/// Warns about ordinary items in an input whose first item is a Consul entry.
#[derive(Default)]
struct ConsulCheck {
    /// `None` until the first valid item has been read.
    starts_with_consul: Option<bool>,
}

impl ConsulCheck {
    fn check_item(&mut self, text: &[u8], key: &Key, batcher: &mut Batcher) {
        let expects_consul = *self.starts_with_consul.get_or_insert_with(|| is_consul(text));
        if expects_consul && !is_consul(text) {
            batcher.report_data_loss(NOT_CONSUL_WARNING, key);
        }
    }
}

fn is_consul(text: &[u8]) -> bool {
    str::from_utf8(text).ok().and_then(ConsulItem::recognize).is_some()
}
