//! The elements of all kinds of collections, their sort keys, and their JSON form.
//!
//! | Kind | Sort key | Payload | JSON |
//! |---|---|---|---|
//! | List | none | the element | `"a"` |
//! | Set | an insertion counter | the member | `"a"` |
//! | Sorted set | the score | the member | `["a","1.5"]` |
//! | Stream | the ID | packed fields and values | `["1-0","field","value"]` |
//! | Hash | an insertion counter | the packed field and value | `["field","value"]` |
//! | Hash, with a TTL | the [deadline](super::field_deadline) | the same | `["field","value","1800000000000"]` |

use std::{borrow::Cow, io};

use bytes::Bytes;
use kvstore_types::{
    CollectionKind, Timestamp,
    encoding::{Reader as _, Writer as _},
    escape,
};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::field_deadline::FieldDeadline;

const SIGN_BIT: u64 = 1 << 63;
/// The length from which a text is not a stream ID, even if it only has many leading zeros.
const STREAM_ID_BYTES_LIMIT: usize = 128;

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

impl JsonText<'_> {
    fn unescape(&self) -> Bytes {
        escape::to_bytes(&self.0).into()
    }
}

impl Element {
    #[must_use]
    pub const fn new(sort_key: u128, payload: Bytes) -> Self {
        Self { sort_key, payload }
    }

    /// Creates an element of a stream or a hash.
    #[must_use]
    pub fn packed(sort_key: u128, fields: &[impl AsRef<[u8]>]) -> Self {
        // Each string is stored after its length, which is a varint of usually at most 4 bytes.
        let mut payload = Vec::with_capacity(fields.iter().map(|f| f.as_ref().len() + 4).sum());
        for field in fields {
            payload.put_bytes(field.as_ref());
        }
        Self { sort_key, payload: payload.into() }
    }

    /// Returns the fields and values of an element of a stream or a hash.
    pub fn fields(&self) -> impl Iterator<Item = Bytes> {
        unpack(&self.payload).map(|field| self.payload.slice_ref(field))
    }

    /// Returns the deadline of a hash's field, if it has a TTL.
    #[must_use]
    pub const fn deadline(&self) -> Option<FieldDeadline> {
        FieldDeadline::of_sort_key(self.sort_key)
    }

    /// Returns whether a hash's field has expired.
    #[must_use]
    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.deadline().is_some_and(|deadline| deadline.has_passed(now))
    }

    /// Returns the score of a member of a sorted set. This reverses [`score_key`].
    #[must_use]
    pub const fn score(&self) -> f64 {
        let key = self.sort_key as u64;
        f64::from_bits(if key & SIGN_BIT == 0 { !key } else { key ^ SIGN_BIT })
    }

    /// Returns the bytes that identify the element: a hash's field, or else the whole payload.
    /// Returns `None` if the payload of a hash is malformed.
    pub(super) fn member(&self, kind: CollectionKind) -> Option<&[u8]> {
        match kind {
            CollectionKind::Hash => unpack(&self.payload).next(),
            _ => Some(&self.payload),
        }
    }

    /// Returns the two strings of a hash's element, or `None` if its payload is malformed.
    pub(super) fn field_and_value(&self) -> Option<(&[u8], &[u8])> {
        let mut rest = &self.payload[..];
        let field = rest.take_bytes().ok()?;
        let value = rest.take_bytes().ok()?;
        rest.is_empty().then_some((field, value))
    }

    /// Returns the element's share of the collection's size. For a hash, this is its exact size in
    /// a JSON object, as in `"field":"value",`, where one byte follows each string.
    pub(super) fn size(&self, kind: CollectionKind) -> u64 {
        match kind {
            CollectionKind::Hash => unpack(&self.payload).map(|text| json_size(text) + 1).sum(),
            _ => self.payload.len() as u64,
        }
    }

    /// Parses the JSON form. The sort key is left at 0 if it is assigned later, which is the case
    /// for sets, fields without a TTL and the stream ID `*`.
    pub(super) fn from_json(kind: CollectionKind, json: &str) -> Result<Self, &'static str> {
        if matches!(kind, CollectionKind::List | CollectionKind::Set) {
            let text: JsonText<'_> = serde_json::from_str(json).map_err(|_| "must be a string")?;
            return Ok(Self::new(0, text.unescape()));
        }

        let texts: Vec<JsonText<'_>> =
            serde_json::from_str(json).map_err(|_| "must be an array of strings")?;
        let strings: Vec<Bytes> = texts.iter().map(JsonText::unescape).collect();
        Self::from_strings(kind, &strings)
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
            (CollectionKind::Hash, [field, value, deadline]) => {
                let deadline = FieldDeadline::parse(deadline).ok_or(
                    "has a third string, which must be an expiry time in Unix milliseconds",
                )?;
                Ok(Self::packed(deadline.first_sort_key(), &[field, value]))
            }
            (CollectionKind::Hash, _) => Err("must be a field and its value"),
            // Only streams remain. The ID 0 stands for `*`, so a client cannot specify it.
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
        let problem = match Self::from_json(kind, json) {
            Err(problem) if kind == CollectionKind::SortedSet => problem,
            result => return result,
        };

        let (member, score): (JsonText<'_>, &RawValue) =
            serde_json::from_str(json).map_err(|_| problem)?;
        let score = parse_score(score.get().as_bytes()).ok_or("has an invalid score")?;
        Ok(Self::new(score_key(score), member.unescape()))
    }

    /// Appends the JSON form.
    pub(super) fn write_json(&self, kind: CollectionKind, out: &mut Vec<u8>) {
        match kind {
            CollectionKind::SortedSet => {
                let score = format_double(self.score());
                write_json_array([&*self.payload, score.as_bytes()].into_iter(), out);
            }
            CollectionKind::Stream => {
                let id = format_stream_id(self.sort_key);
                write_json_array([id.as_bytes()].into_iter().chain(unpack(&self.payload)), out);
            }
            CollectionKind::Hash => {
                let mut digits = itoa::Buffer::new();
                let deadline =
                    self.deadline().map(|time| digits.format(time.as_millis()).as_bytes());
                write_json_array(unpack(&self.payload).chain(deadline), out);
            }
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
    // Adding 0 turns -0 into 0.
    let bits = (score + 0.0).to_bits();

    // Setting the sign bit puts the positive numbers above the negative ones. Inverting the bits of
    // a negative number puts larger magnitudes lower.
    (if bits & SIGN_BIT == 0 { bits | SIGN_BIT } else { !bits }) as u128
}

/// Parses a score. As in Redis, a number that overflows or underflows is invalid.
#[must_use]
pub fn parse_score(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?;
    let score: f64 = text.parse().ok()?;

    let is_out_of_range = (score.is_infinite() || score == 0.0) && has_significant_digit(text);
    (!score.is_nan() && !is_out_of_range).then_some(score)
}

/// Formats a number as Redis 7.2 does, with the fewest digits that parse back to it.
#[must_use]
pub fn format_double(number: f64) -> String {
    if !number.is_finite() || number == 0.0 {
        return number.to_string().to_lowercase();
    }
    // An integer that fits well into an `i64` is written in full, without an exponent.
    if number.fract() == 0.0 && number.abs() <= (1_u64 << 62) as f64 {
        return (number as i64).to_string();
    }

    // A finite number in scientific notation always has an exponent.
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or_default();
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32;
    let exponent: i32 = exponent.parse().unwrap_or_default();

    // The last digit stands for 10 to this power, which is 2 for 1500 and -2 for 1.25.
    let last_digit_exponent = exponent - digits + 1;

    // These are Redis's thresholds for writing a number without an exponent.
    let is_plain = if last_digit_exponent >= 0 {
        last_digit_exponent < 8
    } else {
        last_digit_exponent > -7 || exponent.abs() < 4
    };
    if is_plain { number.to_string() } else { format!("{mantissa}e{exponent:+}") }
}

/// Parses `milliseconds-sequence`. The sequence number may be omitted. The result has the
/// milliseconds in its high 64 bits and the sequence number in its low 64 bits.
#[must_use]
pub fn parse_stream_id(text: &[u8], default_sequence: u64) -> Option<u128> {
    let text = std::str::from_utf8(text).ok().filter(|text| text.len() < STREAM_ID_BYTES_LIMIT)?;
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

fn write_json_array<'a>(strings: impl Iterator<Item = &'a [u8]>, out: &mut Vec<u8>) {
    for (index, string) in strings.enumerate() {
        out.push(if index == 0 { b'[' } else { b',' });
        write_json_string(string, out);
    }
    out.push(b']');
}

/// Returns whether a number has a digit other than 0 before its exponent.
fn has_significant_digit(number: &str) -> bool {
    let mut mantissa = number.bytes().take_while(|byte| !matches!(byte, b'e' | b'E'));
    mantissa.any(|byte| matches!(byte, b'1'..=b'9'))
}

/// Returns the number of bytes that [`write_json_string`] writes.
fn json_size(bytes: &[u8]) -> u64 {
    // A short escape adds one byte. It applies to `"`, `\` and the bytes 8, 9, 10, 12 and 13, which
    // become `\b`, `\t`, `\n`, `\f` and `\r`. Other control bytes get a long escape such as
    // `\u0001`, which adds five. NUL needs neither, because `escape::to_text` replaces it.
    let escapes = bytes.iter().map(|byte| {
        let is_short = matches!(byte, b'"' | b'\\' | 8..=10 | 12 | 13);
        let is_long = !is_short & matches!(byte, 1..0x20);
        u64::from(is_short) + 5 * u64::from(is_long)
    });

    let quotes = 2;
    quotes + escape::to_text(bytes).len() as u64 + escapes.sum::<u64>()
}

/// Returns the strings of a packed payload. It ends at the first one that is truncated.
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
