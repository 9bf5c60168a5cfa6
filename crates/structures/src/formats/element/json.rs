//! Converts the elements of collections to and from JSON. `element/mod.rs` shows each kind's form.

use std::borrow::Cow;

use bytes::Bytes;
use kvstore_types::{CollectionKind, escape};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::{
    DEFAULT_SEQUENCE, Element, deadline::FieldDeadline, format_double, format_stream_id,
    parse_score, parse_stream_id, score_key, unpack, write_json_string,
};

/// The sort key of an element that gets its real one when it is added to a collection.
const UNASSIGNED: u128 = 0;

/// A JSON string that is borrowed unless it contains escapes.
#[derive(Deserialize)]
struct JsonText<'a>(#[serde(borrow)] Cow<'a, str>);

impl JsonText<'_> {
    fn unescape(&self) -> Bytes {
        escape::to_bytes(&self.0).into()
    }
}

impl Element {
    /// Like [`Self::from_json`], but a score may also be a number, which is never the stored form.
    pub fn from_request(kind: CollectionKind, json: &str) -> Result<Self, &'static str> {
        let problem = match Self::from_json(kind, json) {
            Err(problem) if kind == CollectionKind::SortedSet => problem,
            result => return result,
        };

        let (member, score): (JsonText<'_>, &RawValue) =
            serde_json::from_str(json).map_err(|_| problem)?;
        let score = parse_score(score.get().as_bytes()).ok_or("has an invalid score")?;
        Ok(Self::new(score_key(score), member.unescape()))
    }

    /// Parses the JSON form. The sort key is `UNASSIGNED` for sets, fields without a TTL and the
    /// stream ID `*`.
    pub(crate) fn from_json(kind: CollectionKind, json: &str) -> Result<Self, &'static str> {
        if matches!(kind, CollectionKind::List | CollectionKind::Set) {
            let text: JsonText<'_> = serde_json::from_str(json).map_err(|_| "must be a string")?;
            return Ok(Self::new(UNASSIGNED, text.unescape()));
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
            (CollectionKind::List | CollectionKind::Set, [text]) => {
                Ok(Self::new(UNASSIGNED, text.clone()))
            }
            (CollectionKind::List | CollectionKind::Set, _) => Err("must be a string"),
            (CollectionKind::SortedSet, [member, score]) => {
                let score = parse_score(score).ok_or("has an invalid score")?;
                Ok(Self::new(score_key(score), member.clone()))
            }
            (CollectionKind::SortedSet, _) => Err("must be a member and its score"),
            (CollectionKind::Hash, [_, _]) => Ok(Self::packed(UNASSIGNED, strings)),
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
                    b"*" => Some(UNASSIGNED),
                    id => parse_stream_id(id, DEFAULT_SEQUENCE).filter(|id| *id != UNASSIGNED),
                };
                Ok(Self::packed(id.ok_or("has an invalid stream ID")?, fields))
            }
            _ => Err("must be an ID followed by pairs of a field and its value"),
        }
    }

    /// Appends the JSON form.
    pub fn write_json(&self, kind: CollectionKind, out: &mut Vec<u8>) {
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

fn write_json_array<'a>(strings: impl Iterator<Item = &'a [u8]>, out: &mut Vec<u8>) {
    for (index, string) in strings.enumerate() {
        out.push(if index == 0 { b'[' } else { b',' });
        write_json_string(string, out);
    }
    out.push(b']');
}
