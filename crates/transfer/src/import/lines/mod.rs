//! Reads items from NDJSON or from a JSON array.

mod errors;
pub(super) mod large_line_limit;
mod paged_hash;
pub(super) mod parser;
mod splitter;

use std::io::BufRead;

use anyhow::Context;
use kvstore_client::Lines;

use self::{
    errors::syntax_error_cause,
    large_line_limit::LargeLineLimit,
    parser::parse_line,
    splitter::{RecordSplitter, SplitResult},
};
use super::{
    batcher::Batcher,
    loss::DataLoss,
    other_stores::ConsulItem,
    record::{ParsedLine, SourceRecord},
};

const TRUNCATED_ARRAY: &str = "the input ends inside the array and may be truncated";

/// If a long item grows the buffer beyond this size, the buffer is shrunk afterwards.
const JSON_BUFFER_RETAINED_BYTES: usize = 1 << 20;

/// Passes every line or item to the batcher.
///
/// `parse_mode` is called for each line, because it contains the current time.
pub(super) fn read(
    reader: &mut dyn BufRead,
    parse_mode: impl Fn() -> Lines,
    large_lines: &LargeLineLimit,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    let mut json = Vec::new();
    let mut splitter = RecordSplitter::new(reader, large_lines);
    let mut consul_check = ConsulCheck::default();

    loop {
        json.clear();
        json.shrink_to(JSON_BUFFER_RETAINED_BYTES);

        let split = splitter.next(batcher).with_context(|| {
            format!("{} {}: cannot read the input", batcher.unit(), batcher.next_line())
        });
        let mut parsed = match split {
            Ok(SplitResult::End) => return Ok(()),
            Ok(SplitResult::Record | SplitResult::LastLine)
                if let Some(reason) = large_lines.check_value(splitter.text()) =>
            {
                ParsedLine::Invalid(reason)
            }
            Ok(SplitResult::Record) => parse_line(splitter.text(), parse_mode(), &mut json),
            Ok(SplitResult::LastLine) => parse_last_line(splitter.text(), parse_mode(), &mut json),
            Ok(SplitResult::TooLong(reason)) => ParsedLine::Invalid(reason),
            Ok(SplitResult::Truncated) => ParsedLine::Invalid(TRUNCATED_ARRAY.into()),
            Err(error) => {
                // The entries before the error are valid, so store them.
                batcher.flush()?;
                return Err(error);
            }
        };

        if matches!(parsed, ParsedLine::Item { .. }) {
            parsed = parsed.with_losses(consul_check.check_item(splitter.text()));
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

/// Finds ordinary items in an input whose first item is a Consul entry.
#[derive(Default)]
struct ConsulCheck {
    /// `None` until the first valid item has been read.
    starts_with_consul: Option<bool>,
}

impl ConsulCheck {
    fn check_item(&mut self, text: &[u8]) -> Option<DataLoss> {
        let expects_consul = *self.starts_with_consul.get_or_insert_with(|| is_consul(text));
        (expects_consul && !is_consul(text)).then_some(DataLoss::NotConsul)
    }
}

fn is_consul(text: &[u8]) -> bool {
    str::from_utf8(text).ok().and_then(ConsulItem::recognize).is_some()
}
