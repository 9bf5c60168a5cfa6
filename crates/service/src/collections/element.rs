//! The elements of all kinds of collections, their sort keys, and their JSON form.
//!
//! | Kind | Sort key | Payload | JSON |
//! |---|---|---|---|
//! | List | none | the element | `"a"` |
//! | Set | an insertion counter | the member | `"a"` |
//! | Sorted set | the score | the member | `["a","1.5"]` |
//! | Stream | the ID | packed fields and values | `["1-0","field","value"]` |
//! | Hash | an insertion counter | the packed field and value | `["field","value"]` |

use std::{borrow::Cow, io};

use bytes::Bytes;
use kvstore_types::{
    CollectionKind,
    encoding::{Reader as _, Writer as _},
    escape,
};
use serde::Deserialize;
use serde_json::value::RawValue;

const SIGN_BIT: u64 = 1 << 63;

/// An element of a collection.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Element {
    pub sort_key: u128,
    pub payload: Bytes,
}

/// A JSON string that is borrowed unless it contains escapes.
#[derive(Deserialize)]
struct JsonText<'a>(#[serde(borrow)] Cow<'a, str>);

impl Element {
    #[must_use]
    pub const fn new(sort_key: u128, payload: Bytes) -> Self {
        Self { sort_key, payload }
    }

    /// Creates an element of a stream or a hash.
    #[must_use]
    pub fn packed(sort_key: u128, fields: &[impl AsRef<[u8]>]) -> Self {
        let mut payload = Vec::with_capacity(fields.iter().map(|f| f.as_ref().len() + 4).sum());
        fields.iter().for_each(|field| payload.put_bytes(field.as_ref()));
        Self { sort_key, payload: payload.into() }
    }

    /// Returns the fields and values of an element of a stream or a hash.
    pub fn fields(&self) -> impl Iterator<Item = Bytes> {
        unpack(&self.payload).map(|field| self.payload.slice_ref(field))
    }

    /// Returns the score of a member of a sorted set.
    #[must_use]
    pub const fn score(&self) -> f64 {
        let key = self.sort_key as u64;
        f64::from_bits(if key & SIGN_BIT == 0 { !key } else { key ^ SIGN_BIT })
    }

    /// Returns the bytes that identify the element: a hash's field, or else the whole payload.
    pub(super) fn member(&self, kind: CollectionKind) -> &[u8] {
        match kind {
            CollectionKind::Hash => unpack(&self.payload).next().unwrap_or_default(),
            _ => &self.payload,
        }
    }

    /// Returns the element's share of the collection's size. For a hash, this is its exact size in
    /// a JSON object, including a colon and a comma.
    pub(super) fn size(&self, kind: CollectionKind) -> u64 {
        match kind {
            CollectionKind::Hash => unpack(&self.payload).map(|text| json_size(text) + 1).sum(),
            _ => self.payload.len() as u64,
        }
    }

    /// Parses the JSON form. The sort key is left at 0 if it is assigned later, which is the case
    /// for sets, hashes and the stream ID `*`.
    pub(super) fn from_json(kind: CollectionKind, json: &str) -> Result<Self, &'static str> {
        let bytes = |text: &JsonText<'_>| escape::to_bytes(&text.0);
        if matches!(kind, CollectionKind::List | CollectionKind::Set) {
            let text = serde_json::from_str(json).map_err(|_| "must be a string")?;
            return Ok(Self::new(0, bytes(&text).into()));
        }

        let texts: Vec<JsonText<'_>> =
            serde_json::from_str(json).map_err(|_| "must be an array of strings")?;
        Self::from_strings(kind, &Vec::from_iter(texts.iter().map(|text| Bytes::from(bytes(text)))))
    }

    /// Creates an element from the unescaped strings of its JSON form.
    ///
    /// # Errors
    /// Returns what is wrong with the element, as the predicate of a sentence.
    pub fn from_strings(kind: CollectionKind, strings: &[Bytes]) -> Result<Self, &'static str> {
        match (kind, strings) {
            (CollectionKind::List | CollectionKind::Set, [text]) => Ok(Self::new(0, text.clone())),
            (CollectionKind::List | CollectionKind::Set, _) => Err("must be a string"),
            (CollectionKind::SortedSet, [member, score]) => {
                let score = parse_score(score).ok_or("has an invalid score")?;
                Ok(Self::new(score_key(score), member.clone()))
            }
            (CollectionKind::SortedSet, _) => Err("must be a member and its score"),
            (CollectionKind::Hash, [_, _]) => Ok(Self::packed(0, strings)),
            (CollectionKind::Hash, _) => Err("must be a field and its value"),
            (_, [id, fields @ ..]) if !fields.is_empty() && fields.len().is_multiple_of(2) => {
                let id = match &**id {
                    b"*" => Some(0),
                    id => parse_stream_id(id, 0).filter(|id| *id > 0),
                };
                Ok(Self::packed(id.ok_or("has an invalid stream ID")?, fields))
            }
            _ => Err("must be an ID followed by pairs of a field and its value"),
        }
    }

    /// Like [`Self::from_json`], but a score may also be a number, which is never the stored form.
    pub(super) fn from_request(kind: CollectionKind, json: &str) -> Result<Self, &'static str> {
        Self::from_json(kind, json).or_else(|problem| {
            let (member, score): (JsonText<'_>, &RawValue) = serde_json::from_str(json)
                .ok()
                .filter(|_| kind == CollectionKind::SortedSet)
                .ok_or(problem)?;
            let score = parse_score(score.get().as_bytes()).ok_or("has an invalid score")?;
            Ok(Self::new(score_key(score), escape::to_bytes(&member.0).into()))
        })
    }

    /// Appends the JSON form.
    pub(super) fn write_json(&self, kind: CollectionKind, out: &mut Vec<u8>) {
        let write_array = |out: &mut Vec<u8>, texts: &mut dyn Iterator<Item = &[u8]>| {
            for (index, text) in texts.enumerate() {
                out.push(if index == 0 { b'[' } else { b',' });
                write_json_string(text, out);
            }
            out.push(b']');
        };
        match kind {
            CollectionKind::SortedSet => {
                let score = format_double(self.score());
                write_array(out, &mut [&*self.payload, score.as_bytes()].into_iter());
            }
            CollectionKind::Stream => {
                let id = format_stream_id(self.sort_key);
                write_array(out, &mut [id.as_bytes()].into_iter().chain(unpack(&self.payload)));
            }
            CollectionKind::Hash => write_array(out, &mut unpack(&self.payload)),
            _ => write_json_string(&self.payload, out),
        }
    }
}

/// Returns the width of the sort key in a page.
pub(super) const fn sort_key_bytes(kind: CollectionKind) -> usize {
    match kind {
        CollectionKind::List => 0,
        CollectionKind::Stream => 16,
        _ => 8,
    }
}

/// Returns whether the elements are distinct and can be looked up by member.
pub(super) const fn has_members(kind: CollectionKind) -> bool {
    !matches!(kind, CollectionKind::List | CollectionKind::Stream)
}

/// Returns a sort key that orders like the score. Both zeros have the same key.
#[must_use]
pub const fn score_key(score: f64) -> u128 {
    let bits = (score + 0.0).to_bits();
    (if bits & SIGN_BIT == 0 { bits | SIGN_BIT } else { !bits }) as u128
}

/// Parses a score. As in Redis, a number that overflows or underflows is invalid.
#[must_use]
pub fn parse_score(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?;
    let score: f64 = text.parse().ok()?;
    let has_significant_digit = || {
        let mantissa = text.split(['e', 'E']).next().unwrap_or_default();
        mantissa.bytes().any(|byte| matches!(byte, b'1'..=b'9'))
    };
    let is_out_of_range = (score.is_infinite() || score == 0.0) && has_significant_digit();
    (!score.is_nan() && !is_out_of_range).then_some(score)
}

/// Formats a number as Redis 7.2 does, with the fewest digits that parse back to it.
#[must_use]
pub fn format_double(number: f64) -> String {
    if !number.is_finite() || number == 0.0 {
        return number.to_string().to_lowercase();
    }
    if number.fract() == 0.0 && number.abs() <= (1_u64 << 62) as f64 {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or_default();
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32;
    let exponent: i32 = exponent.parse().unwrap_or_default();

    let is_plain = match exponent - digits + 1 {
        trailing_zeros @ 0.. => trailing_zeros < 8,
        last_place => last_place > -7 || exponent.abs() < 4,
    };
    if is_plain { number.to_string() } else { format!("{mantissa}e{exponent:+}") }
}

/// Parses `milliseconds-sequence`. The sequence number may be omitted.
#[must_use]
pub fn parse_stream_id(text: &[u8], default_sequence: u64) -> Option<u128> {
    let text = std::str::from_utf8(text).ok().filter(|text| text.len() < 128)?;
    let (milliseconds, sequence) = match text.split_once('-') {
        Some((milliseconds, sequence)) => (milliseconds, sequence.parse().ok()?),
        None => (text, default_sequence),
    };
    Some(u128::from(milliseconds.parse::<u64>().ok()?) << 64 | u128::from(sequence))
}

#[must_use]
pub fn format_stream_id(id: u128) -> String {
    format!("{}-{}", (id >> 64) as u64, id as u64)
}

pub(super) fn write_json_string(bytes: &[u8], out: &mut impl io::Write) {
    // Writing to memory cannot fail.
    let _ = serde_json::to_writer(out, &escape::to_text(bytes));
}

/// Returns the number of bytes that [`write_json_string`] writes.
fn json_size(bytes: &[u8]) -> u64 {
    let escapes = bytes.iter().map(|byte| {
        let is_short = matches!(byte, b'"' | b'\\' | 8..=10 | 12 | 13);
        u64::from(is_short) + 5 * u64::from(!is_short & matches!(byte, 1..0x20))
    });
    2 + escape::to_text(bytes).len() as u64 + escapes.sum::<u64>()
}

fn unpack(mut payload: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || payload.take_bytes().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_size_is_exact_for_every_byte() {
        for byte in 0..=u8::MAX {
            let (bytes, mut json) = ([0xc3, byte, b'a'], Vec::new());
            write_json_string(&bytes, &mut json);
            assert_eq!(json_size(&bytes), json.len() as u64, "{byte}");
        }
    }
}
