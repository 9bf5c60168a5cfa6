//! A parsed hash. A hash is stored as a JSON object whose values are strings. A value of another
//! JSON type, written through the HTTP API, is returned as its JSON text and keeps its type until
//! it is overwritten.

use bytes::Bytes;
use kvstore_service::TransactionValue;
use kvstore_types::{MediaType, escape};

use super::{
    element::HashElement,
    index::{FIELD_BYTES, HashIndex},
    plain::PlainHash,
};
use crate::{
    error::{CommandError, WRONG_TYPE},
    protocol::numbers::json_number,
};

pub(crate) fn is_json(content: &TransactionValue) -> bool {
    content.media_type.as_ref().is_some_and(MediaType::is_json)
}

pub(crate) fn is_hash(content: &TransactionValue) -> bool {
    is_json(content) && content.bytes.trim_ascii_start().starts_with(b"{")
}

#[derive(Default)]
pub(crate) struct RedisHash {
    form: HashForm,
    /// The total size of the names and values that were set since the hash was parsed.
    added_bytes: usize,
    pub(crate) is_changed: bool,
}

enum HashForm {
    /// The stored text of a small and simple hash, which is searched linearly.
    Plain(PlainHash),
    Indexed(HashIndex),
}

impl Default for HashForm {
    fn default() -> Self {
        Self::Indexed(HashIndex::default())
    }
}

impl RedisHash {
    /// Parses a stored value. `reserve` is called with the memory that the hash needs so far.
    pub(crate) fn parse(
        content: &TransactionValue,
        reserve: &mut dyn FnMut(usize) -> Result<(), CommandError>,
    ) -> Result<Self, CommandError> {
        let form = if is_json(content)
            && let Some(plain) = PlainHash::open(&content.bytes)
        {
            HashForm::Plain(plain)
        } else if is_hash(content) {
            HashForm::Indexed(HashIndex::parse(&content.bytes, reserve)?)
        } else {
            return Err(WRONG_TYPE);
        };
        Ok(Self { form, added_bytes: 0, is_changed: false })
    }

    pub(crate) fn len(&self) -> usize {
        match &self.form {
            HashForm::Plain(plain) => plain.len(),
            HashForm::Indexed(index) => index.len(),
        }
    }

    /// Returns the memory that the hash needs in addition to the stored document.
    pub(crate) fn memory_bytes(&self) -> usize {
        let index_bytes = match &self.form {
            // A later change may need the index.
            HashForm::Plain(plain) => plain.len() * FIELD_BYTES,
            HashForm::Indexed(index) => index.memory_bytes(),
        };
        index_bytes + self.added_bytes
    }

    pub(crate) fn get(&self, field: &[u8]) -> Option<HashElement<'_>> {
        let name = escape::to_text(field);
        match &self.form {
            HashForm::Plain(plain) => {
                let json = plain.get(name.as_bytes())?;
                Some(HashElement::Value { json, buffer: &plain.json })
            }
            HashForm::Indexed(index) => {
                let json = index.get(name.as_bytes())?;
                Some(HashElement::Value { json, buffer: json })
            }
        }
    }

    /// Returns the names and values in insertion order.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = [HashElement<'_>; 2]> {
        use HashElement::{Name, Value};
        // The two forms have different iterator types, so both are chained, and one is empty.
        let (plain, index) = match &self.form {
            HashForm::Plain(plain) => (Some(plain), None),
            HashForm::Indexed(index) => (None, Some(index)),
        };

        let plain_pairs = plain.into_iter().flat_map(|plain| {
            let buffer = &plain.json;
            plain.pairs().map(move |(name, json)| [Name { name, buffer }, Value { json, buffer }])
        });
        let indexed_pairs = index
            .into_iter()
            .flat_map(HashIndex::pairs)
            .map(|(name, json)| [Name { name, buffer: name }, Value { json, buffer: json }]);
        plain_pairs.chain(indexed_pairs)
    }

    /// Returns whether all values are plain strings. A collection stores only strings, so only such
    /// a hash can become one without changing its JSON form.
    pub(crate) fn has_only_strings(&self) -> bool {
        self.pairs().flatten().all(HashElement::is_plain_string)
    }

    /// Sets a field and returns whether it is new.
    pub(crate) fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        // Serializing a string cannot fail.
        self.set_json(field, serde_json::to_string(&escape::to_text(value)).unwrap_or_default())
    }

    /// Stores the result of an increment. A JSON number stays a number.
    pub(crate) fn set_number(&mut self, field: &[u8], number: &str) {
        let is_json_number = match self.get(field) {
            Some(HashElement::Value { json, .. }) => !json.starts_with(b"\""),
            Some(HashElement::Name { .. }) | None => false,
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
        self.edit_index(|index| index.insert(name.into_owned().into(), json.into()))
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

#[cfg(test)]
mod tests {
    use kvstore_types::Value;

    use super::*;
    use crate::protocol::numbers::Float;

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
            .map(|text| Float::parse(text.as_bytes()).unwrap().plus(Float::ZERO).unwrap());
        let edits = Vec::from_iter(
            texts
                .iter()
                .flat_map(|field| (0..=texts.len() + sums.len()).map(move |kind| (field, kind))),
        );
        for document in [r#"{"a":"1"}"#, r#" {"\u0061": "1", "n": 1, "\u00e9": {"a": [null]}}"#] {
            let (bytes, media_type) = (document.into(), Some(MediaType::json()));
            let stored = TransactionValue { bytes, media_type, ttl: None };
            for pair in edits.iter().flat_map(|first| edits.iter().map(move |next| [first, next])) {
                let mut hash = RedisHash::parse(&stored, &mut |_| Ok(())).unwrap();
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
