//! The format of the *memo* of an idempotency record, which holds the results of a batch's
//! increments.
//!
//! The results are separated by commas, and a counter that is not JSON is enclosed in quotes.
//!
//! If any quoted result has a media type, a comma and one line for each quoted result follow. The
//! line is that result's media type, or is empty if it has none.
//!
//! For example, the JSON result 5 and the `text/plain` result 7 become `5,"7",text/plain\n`.

use bytes::Bytes;

use crate::{MediaType, Value};

pub(super) fn encode_increment_results<'a>(numbers: impl Iterator<Item = &'a Value>) -> Vec<u8> {
    let mut memo = Vec::new();
    let mut types = MediaTypeLines::default();

    for (index, number) in numbers.enumerate() {
        if index > 0 {
            memo.push(b',');
        }
        if number.media_type.as_ref().is_some_and(MediaType::is_json) {
            memo.extend_from_slice(&number.bytes);
        } else {
            memo.extend([&b"\""[..], &number.bytes, b"\""].concat());
            types.add(number.media_type.as_ref());
        }
    }

    if types.has_any_type {
        memo.push(b',');
        memo.extend(types.lines);
    }
    memo
}

/// The end of a memo, which has one line for each quoted result.
#[derive(Default)]
struct MediaTypeLines {
    lines: Vec<u8>,
    has_any_type: bool,
}

impl MediaTypeLines {
    fn add(&mut self, media_type: Option<&MediaType>) {
        if let Some(media_type) = media_type {
            self.lines.extend_from_slice(media_type.as_str().as_bytes());
            self.has_any_type = true;
        }
        self.lines.push(b'\n');
    }
}

/// Decodes the results of `increments` increments from `memo`.
pub(super) fn decode_increment_results(memo: &Bytes, increments: usize) -> Vec<Value> {
    // One more part follows the results. It lists the media types, which may contain commas.
    let mut parts = memo.splitn(increments + 1, |byte| *byte == b',');
    let numbers: Vec<_> = parts.by_ref().take(increments).collect();

    // The list of media types is omitted if no quoted result has one.
    let mut types = parts.next().unwrap_or_default().split(|byte| *byte == b'\n');

    let values = numbers.into_iter().map(|number| match number {
        [b'"', text @ .., b'"'] => {
            let media_type = types.next().and_then(parse_media_type);
            Value::from_stored(memo.slice_ref(text), media_type)
        }
        _ => Value::from_stored(memo.slice_ref(number), Some(MediaType::json())),
    });
    values.collect()
}

/// Parses a line of the memo, which is empty for a result without a media type.
fn parse_media_type(line: &[u8]) -> Option<MediaType> {
    MediaType::new(std::str::from_utf8(line).ok()?).ok()
}
