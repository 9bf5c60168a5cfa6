//! Converts a large element to JSON in small chunks. Its JSON form can be six times as large as the
//! element, so it may not fit into the memory budget of the server that accepted the element.

use std::iter;

use bytes::Bytes;
use kvstore_types::CollectionKind;

use super::{Element, format_double, format_stream_id, write_json_string};
use crate::limits::ELEMENT_SEGMENT_BYTES;

/// Returns the same JSON as [`Element::write_json`].
pub fn json_chunks(element: &Element, kind: CollectionKind) -> impl Iterator<Item = Bytes> + use<> {
    let strings: Vec<Bytes> = match kind {
        CollectionKind::SortedSet => {
            vec![element.payload.clone(), format_double(element.score()).into()]
        }
        CollectionKind::Stream => {
            iter::once(format_stream_id(element.sort_key).into()).chain(element.fields()).collect()
        }
        CollectionKind::Hash => {
            let deadline = element.deadline().map(|deadline| deadline.to_string().into());
            element.fields().chain(deadline).collect()
        }
        _ => vec![element.payload.clone()],
    };

    // A single string has no brackets, as in `"a"`, and several strings form an array, as in
    // `["a","b"]`.
    let (start, end) = if strings.len() == 1 { ("\"", "\"") } else { ("[\"", "\"]") };
    let separators = iter::once(start).chain(iter::repeat("\",\""));
    separators
        .zip(strings)
        .flat_map(|(separator, string)| {
            iter::once(separator.into()).chain(escaped_segments(string))
        })
        .chain([end.into()])
}

/// Escapes a string for JSON in pieces, without the surrounding quotes.
fn escaped_segments(mut rest: Bytes) -> impl Iterator<Item = Bytes> {
    iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }

        // Do not split a character, which has up to three continuation bytes of the form 10xxxxxx.
        let limit = rest.len().min(ELEMENT_SEGMENT_BYTES);
        let length = (limit..limit + 3)
            .find(|at| rest.get(*at).is_none_or(|byte| byte & 0xc0 != 0x80))
            .unwrap_or(limit + 3);

        let mut json = Vec::new();
        write_json_string(&rest.split_to(length), &mut json);
        let without_quotes = 1..json.len() - 1;
        Some(Bytes::from(json).slice(without_quotes))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_equal_the_whole_json_wherever_a_segment_ends() {
        use CollectionKind::{Hash, List, SortedSet, Stream};
        let tail = ["😀é\"\0\u{10FE80}".as_bytes(), b"\x80\x80\x80\x80\xf0\x9f"].concat();
        for offset in 0..=tail.len() {
            let text = [&vec![b'a'; ELEMENT_SEGMENT_BYTES - offset][..], &tail].concat();
            let element = Element::packed(7, &[&*text, b""]);
            for kind in [List, SortedSet, Hash, Stream] {
                let mut whole = Vec::new();
                element.write_json(kind, &mut whole);
                assert!(Vec::from_iter(json_chunks(&element, kind)).concat() == whole, "{offset}");
            }
        }
    }
}
