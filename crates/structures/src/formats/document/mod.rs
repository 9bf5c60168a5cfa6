//! A *document* is a hash that is stored as one JSON object, which HTTP clients read and patch as it
//! is. Its values are strings. A value of another JSON type is returned as its JSON text, and keeps
//! its type until it is overwritten.
//!
//! A [`HashDocument`] is the parsed form. It works directly on the stored text for as long as it can
//! ([`PlainHash`]), and builds a table of the fields otherwise ([`HashIndex`]).

mod index;
mod plain;
pub(crate) mod text;

use bytes::Bytes;
use kvstore_storage::{Budget, RejectionReason, Reservation};
use kvstore_types::{
    escape,
    limits::{INLINE_VALUE_BYTES_MAX, JSON_NUMBER_CHARS_MAX},
};

use self::{
    index::{FIELD_BYTES, HashIndex},
    plain::PlainHash,
    text::FieldText,
};
use crate::{ServiceError, TransactionValue, ViewError, limits::KEPT_DOCUMENT_BYTES_MIN};

#[derive(Default)]
pub(crate) struct HashDocument {
    form: HashForm,
    /// The value that was parsed, which is empty for a missing key.
    source: Bytes,
    /// The total size of the names and values that were set since the hash was parsed.
    added_bytes: usize,
    /// An upper bound on the number of bytes that the changes add to the JSON.
    growth_bytes_max: usize,
    is_changed: bool,
    reservation: Option<Reservation>,
}

#[derive(Clone)]
enum HashForm {
    Plain(PlainHash),
    Indexed(HashIndex),
}

impl Default for HashForm {
    fn default() -> Self {
        Self::Indexed(HashIndex::default())
    }
}

impl HashDocument {
    /// Parses a value, and reserves memory for the result unless it is small.
    pub(crate) fn parse(value: &TransactionValue, budget: &Budget) -> Result<Self, ViewError> {
        if !value.is_document() {
            return Err(ViewError::WrongType);
        }

        let mut document = Self { source: value.bytes.clone(), ..Self::default() };
        document.form = match PlainHash::parse(&value.bytes) {
            Some(plain) => HashForm::Plain(plain),
            None => {
                let reserve = &mut |bytes| document.reserve(budget, bytes);
                HashForm::Indexed(HashIndex::parse(&value.bytes, reserve)?)
            }
        };

        if document.is_worth_keeping() {
            document.reserve(budget, document.memory_bytes())?;
        }
        Ok(document)
    }

    /// Returns `None` if there is no memory for a copy.
    pub(crate) fn copy(&self, budget: &Budget) -> Option<Self> {
        let source = self.source.clone();
        let mut copy = Self { form: HashForm::default(), source, reservation: None, ..*self };
        copy.reserve(budget, self.memory_bytes()).ok()?;
        copy.form = self.form.clone();
        Some(copy)
    }

    pub(crate) const fn source(&self) -> &Bytes {
        &self.source
    }

    /// Parsing and writing a small document for each command is cheaper than keeping it.
    pub(crate) const fn is_worth_keeping(&self) -> bool {
        self.source.len() >= KEPT_DOCUMENT_BYTES_MIN
    }

    /// Estimates the size of the JSON with all changes.
    pub(crate) const fn estimated_bytes(&self) -> usize {
        self.source.len() + self.added_bytes
    }

    /// Reserves memory for a change that adds at most `bytes` to the JSON. Returns `false` if there is
    /// none, or if the JSON could then exceed `json_bytes_max`.
    pub(crate) fn make_room(
        &mut self,
        budget: &Budget,
        bytes: usize,
        json_bytes_max: usize,
    ) -> bool {
        let fits = self.source.len() + self.growth_bytes_max + bytes <= json_bytes_max;
        if !fits || self.reserve(budget, self.memory_bytes() + bytes).is_err() {
            return false;
        }

        self.growth_bytes_max += bytes;
        true
    }

    /// The reservation is capped at a third of the budget even if the hash needs more, so that any
    /// stored hash can be used on an idle server.
    fn reserve(&mut self, budget: &Budget, bytes: usize) -> Result<(), ViewError> {
        let reservation = self.reservation.get_or_insert_with(|| budget.empty_reservation());
        let is_reserved = reservation.resize((bytes as u64).min(budget.limit() / 3));
        if is_reserved {
            Ok(())
        } else {
            Err(ServiceError::from(RejectionReason::MemoryFull).into())
        }
    }

    pub(crate) fn len(&self) -> usize {
        match &self.form {
            HashForm::Plain(plain) => plain.len(),
            HashForm::Indexed(index) => index.len(),
        }
    }

    pub(crate) const fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// Returns the memory that the hash needs in addition to the stored document.
    fn memory_bytes(&self) -> usize {
        let index_bytes = match &self.form {
            // A later change may need the index.
            HashForm::Plain(plain) => plain.len() * FIELD_BYTES,
            HashForm::Indexed(index) => index.memory_bytes(),
        };
        index_bytes + self.added_bytes
    }

    pub(crate) fn get(&self, field: &[u8]) -> Option<FieldText<'_>> {
        let name = escape::to_text(field);
        let json = match &self.form {
            HashForm::Plain(plain) => plain.get(name.as_bytes()),
            HashForm::Indexed(index) => index.get(name.as_bytes()),
        };
        json.map(FieldText::Value)
    }

    /// Returns the names and values in insertion order.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = [FieldText<'_>; 2]> {
        // The two forms have different iterator types, so both are chained, and one is empty.
        let (plain, index) = match &self.form {
            HashForm::Plain(plain) => (Some(plain), None),
            HashForm::Indexed(index) => (None, Some(index)),
        };

        let plain_pairs = plain.into_iter().flat_map(PlainHash::pairs);
        let pairs = plain_pairs.chain(index.into_iter().flat_map(HashIndex::pairs));
        pairs.map(|(name, json)| [FieldText::Name(name), FieldText::Value(json)])
    }

    /// Returns the bytes that a client sees, for a reply. A large document keeps its memory reservation
    /// for as long as a slice of it exists. A small one has no reservation, so its strings are copied.
    pub(crate) fn detach(&self, text: FieldText<'_>) -> Bytes {
        let bytes = text.bytes();
        match self.source.subslice_range(&bytes) {
            Some(range) if self.source.len() > INLINE_VALUE_BYTES_MAX => self.source.slice(range),
            _ => bytes.into_owned().into(),
        }
    }

    /// Returns whether all values are plain strings. A collection stores only strings, so only such
    /// a hash can become one without changing its JSON form.
    pub(crate) fn has_only_strings(&self) -> bool {
        self.pairs().flatten().all(FieldText::is_plain_string)
    }

    /// Sets a field and returns whether it is new.
    pub(crate) fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        // Serializing a string cannot fail.
        self.set_json(field, serde_json::to_string(&escape::to_text(value)).unwrap_or_default())
    }

    /// Stores the result of an increment. A JSON number stays a number.
    pub(crate) fn set_number(&mut self, field: &[u8], number: &str) {
        let is_json_number = match self.get(field) {
            Some(FieldText::Value(json)) => !json.starts_with(b"\""),
            Some(FieldText::Name(_)) | None => false,
        };

        if is_json_number {
            self.set_json(field, json_number(number));
        } else {
            self.set(field, number.as_bytes());
        }
    }

    /// Sets a field to a JSON value, and returns whether the field is new.
    fn set_json(&mut self, field: &[u8], json: String) -> bool {
        let name = escape::to_text(field);
        let is_first_change = !self.is_changed;
        self.is_changed = true;

        // Each replacement in the plain text copies all of it, so only the first change is made
        // there.
        if is_first_change
            && let HashForm::Plain(plain) = &mut self.form
            && plain.replace(name.as_bytes(), json.as_bytes()).is_some()
        {
            // The whole text is now a copy, in addition to the stored document.
            self.added_bytes = plain.json.len();
            return false;
        }

        self.added_bytes += name.len() + json.len();
        self.edit_index(|index| index.insert(name.as_bytes(), json.as_bytes()))
    }

    /// Removes a field and returns whether it existed.
    pub(crate) fn remove(&mut self, field: &[u8]) -> bool {
        let has_existed = self.edit_index(|index| index.remove(escape::to_text(field).as_bytes()));
        self.is_changed |= has_existed;
        has_existed
    }

    /// Applies `edit` to the index, after building it if the hash has none yet.
    fn edit_index<T>(&mut self, edit: impl FnOnce(&mut HashIndex) -> T) -> T {
        match &mut self.form {
            HashForm::Indexed(index) => edit(index),
            HashForm::Plain(plain) => {
                let mut index = HashIndex::from_plain(plain);
                let result = edit(&mut index);
                self.form = HashForm::Indexed(index);
                result
            }
        }
    }

    pub(crate) fn to_json(&self) -> Bytes {
        match &self.form {
            HashForm::Plain(plain) => plain.json.clone(),
            HashForm::Indexed(index) => index.to_json(),
        }
    }
}

/// Returns the result of an increment as a JSON number. If it has more digits than kvstore accepts
/// in JSON, it gets an exponent.
#[must_use]
pub fn json_number(sum: &str) -> String {
    if sum.len() <= JSON_NUMBER_CHARS_MAX {
        sum.to_owned()
    } else {
        format!("{:e}", sum.parse::<f64>().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use kvstore_types::{MediaType, Value};

    use super::*;

    /// The commit relies on this instead of validating the document.
    #[test]
    fn every_pair_of_edits_keeps_a_document_valid() {
        let texts: [&[u8]; 8] = [
            b"",
            b"a",
            b"n",
            b"\"\\",
            b"\0\n",
            "\u{e9}\u{10ffff}".as_bytes(),
            b"\xff",
            b"\xed\xa0\x80",
        ];
        let sums = ["0", "-0", "-7", ".5", "1e-17", "1e99", "-1.7e308"]
            .map(|text| text.parse::<f64>().unwrap().to_string());
        let edits = Vec::from_iter(
            texts
                .iter()
                .flat_map(|field| (0..=texts.len() + sums.len()).map(move |kind| (field, kind))),
        );
        let budget = Budget::default();
        for document in [r#"{"a":"1"}"#, r#" {"\u0061": "1", "n": 1, "\u00e9": {"a": [null]}}"#] {
            let (bytes, media_type) = (document.into(), Some(MediaType::json()));
            let stored = TransactionValue { bytes, media_type, ttl: None };
            for pair in edits.iter().flat_map(|first| edits.iter().map(move |next| [first, next])) {
                let mut hash = HashDocument::parse(&stored, &budget).unwrap();
                for (field, kind) in pair {
                    match texts.get(*kind).ok_or_else(|| sums.get(kind - texts.len())) {
                        Ok(value) => _ = hash.set(field, value),
                        Err(Some(sum)) => hash.set_number(field, sum),
                        Err(None) => _ = hash.remove(field),
                    }
                }
                let checked = Value::new(hash.to_json(), Some(MediaType::json()));
                assert!(hash.len() == 0 || checked.is_ok(), "{document}, {pair:?}: {checked:?}");
            }
        }
    }
}
