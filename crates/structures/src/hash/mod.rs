//! Defines [`Hash`], which reads and writes a hash in any of its three stored forms.
//!
//! | Form | Stored as | Used while the hash |
//! |---|---|---|
//! | Document | One [JSON object](crate::formats::document) | is small and has no field TTLs, or has values that are not strings |
//! | Inline | The head of a [collection](crate::collections) | is small and has field TTLs |
//! | Paged | A collection with a tree | is large, and from then on until it is empty |
//!
//! This file has the reads. `writes.rs` has the writes, starting with `HSET`, and `conversion.rs` turns
//! a document into a collection. [`Collection::save`] chooses between the inline and the paged form,
//! and turns an inline hash back into a document when its last field TTL is gone.

pub(crate) mod conversion;
pub(crate) mod editor;
#[cfg(test)]
mod tests;
pub(crate) mod writes;

use std::sync::Arc;

use bytes::Bytes;
use kvstore_storage::Budget;
use kvstore_types::{CollectionKind, Key, Projection, Ttl};

use self::conversion::serialize_all;
use crate::{
    Collection, Element, FieldExpiry, MemberUse, TransactionValue, TransactionView, ViewError,
    formats::document::HashDocument,
};

/// A hash that a transaction has opened for reading. A missing key is an empty hash, and an expired
/// field is missing.
///
/// Each function that opens a hash takes the budget from which a parsed document gets its memory. That
/// can be a share of the view's budget, so that documents leave memory for other requests.
pub struct Hash(Form);

#[expect(clippy::large_enum_variant, reason = "a box would cost each command an allocation")]
enum Form {
    Document(Arc<HashDocument>),
    Collection(Collection),
}

/// The parts of each field that a listing returns.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Columns {
    Names,
    Values,
    Both,
}

impl Columns {
    fn select<T>(self, pair: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
        let count = if self == Self::Both { 2 } else { 1 };
        pair.into_iter().skip(usize::from(self == Self::Values)).take(count)
    }
}

impl Hash {
    /// Opens a hash. The view keeps a parsed document for the following commands.
    ///
    /// # Errors
    /// Fails with [`ViewError::WrongType`] if the key holds anything else.
    pub fn open(view: &mut TransactionView, key: Key, budget: &Budget) -> Result<Self, ViewError> {
        let hash = Self::open_once(view, &key, budget)?;
        if let Form::Document(document) = &hash.0 {
            keep_if_unchanged(view, &key, Arc::clone(document));
        }
        Ok(hash)
    }

    /// Like [`Self::open`], for a command that reads many hashes, which the view should not keep.
    pub fn open_once(
        view: &mut TransactionView,
        key: &Key,
        budget: &Budget,
    ) -> Result<Self, ViewError> {
        Ok(Self(match open_document(view, key, budget)? {
            Some((document, _)) => Form::Document(document),
            None => Form::Collection(Collection::open(view, key.clone(), CollectionKind::Hash)?),
        }))
    }

    /// Returns whether any field is stored, even if it has expired.
    #[must_use]
    pub fn is_stored(&self) -> bool {
        match &self.0 {
            Form::Document(document) => document.len() > 0,
            Form::Collection(collection) => collection.exists(),
        }
    }

    pub fn field_count(&self, view: &mut TransactionView) -> Result<u64, ViewError> {
        match &self.0 {
            Form::Document(document) => Ok(document.len() as u64),
            Form::Collection(collection) => collection.field_count(view),
        }
    }

    /// Returns the value of a field. Like the strings of a listing, it keeps no page in memory.
    pub fn get(
        &self,
        view: &mut TransactionView,
        field: &[u8],
    ) -> Result<Option<Bytes>, ViewError> {
        Ok(match &self.0 {
            Form::Document(document) => document.get(field).map(|text| document.detach(text)),
            Form::Collection(collection) => {
                collection.field(view, field)?.map(|value| Bytes::copy_from_slice(&value))
            }
        })
    }

    /// Returns the length of a field's value, or 0 if the field is missing.
    pub fn value_len(&self, view: &mut TransactionView, field: &[u8]) -> Result<usize, ViewError> {
        Ok(match &self.0 {
            Form::Document(document) => document.get(field).map_or(0, |text| text.bytes().len()),
            Form::Collection(collection) => {
                collection.field(view, field)?.map_or(0, |value| value.len())
            }
        })
    }

    pub fn expiry(
        &self,
        view: &mut TransactionView,
        field: &[u8],
    ) -> Result<FieldExpiry, ViewError> {
        match &self.0 {
            Form::Document(document) => Ok(expiry_in(document, field)),
            Form::Collection(collection) => collection.field_expiry(view, field),
        }
    }

    /// See [`Collection::prefetch`]. The first string of each item is the name of a field.
    pub fn prefetch<const N: usize>(
        &self,
        view: &mut TransactionView,
        (items, index): (&[[Bytes; N]], usize),
        usage: MemberUse,
    ) -> Result<(), ViewError> {
        let Form::Collection(collection) = &self.0 else { return Ok(()) };
        collection.prefetch(view, (items, index), |item| (field_of(item), usage))
    }

    /// Calls `visit` with the selected columns of every field.
    pub fn list<E: From<ViewError>>(
        &self,
        view: &mut TransactionView,
        columns: Columns,
        mut visit: impl FnMut(Bytes) -> Result<(), E>,
    ) -> Result<(), E> {
        let collection = match &self.0 {
            Form::Collection(collection) => collection,
            Form::Document(document) => {
                let mut texts = document.pairs().flat_map(|pair| columns.select(pair));
                return texts.try_for_each(|text| visit(document.detach(text)));
            }
        };

        let expired = collection.expired_ranks(view)?;
        for ranks in [0..expired.start, expired.end..collection.len()] {
            collection.visit(view, ranks, false, |_, element| {
                visit_columns(collection, &element, columns, &mut visit).map(|()| true)
            })?;
        }
        Ok(())
    }

    /// Like [`Self::list`], for the fields at some positions below [`Self::field_count`].
    pub fn list_at<E: From<ViewError>>(
        &self,
        view: &mut TransactionView,
        positions: &[u64],
        columns: Columns,
        mut visit: impl FnMut(Bytes) -> Result<(), E>,
    ) -> Result<(), E> {
        let collection = match &self.0 {
            Form::Collection(collection) => collection,
            Form::Document(document) => {
                let pairs: Vec<_> = document.pairs().collect();
                let chosen = positions.iter().filter_map(|position| pairs.get(*position as usize));
                let mut texts = chosen.flat_map(|pair| columns.select(*pair));
                return texts.try_for_each(|text| visit(document.detach(text)));
            }
        };

        // The expired fields form one range of ranks, which the positions step over.
        let expired = collection.expired_ranks(view)?;
        for &position in positions {
            let skipped = if position < expired.start { 0 } else { expired.end - expired.start };
            let element = collection.get(view, position + skipped)?;
            visit_columns(collection, &element, columns, &mut visit)?;
        }
        Ok(())
    }

    /// Calls `visit` with the names of about `count` fields, and a way to get each one's value. Returns
    /// the next cursor. The first page has all fields of a document, as in Redis for a small hash.
    pub fn scan<E: From<ViewError>>(
        &self,
        view: &mut TransactionView,
        cursor: u64,
        count: usize,
        mut visit: impl FnMut(Bytes, &dyn Fn() -> Bytes) -> Result<(), E>,
    ) -> Result<u64, E> {
        let collection = match &self.0 {
            Form::Collection(collection) => collection,
            Form::Document(document) => {
                for [name, value] in document.pairs() {
                    visit(document.detach(name), &|| document.detach(value))?;
                }
                return Ok(0);
            }
        };

        let (elements, next) = collection.scan(view, cursor, count)?;
        for element in elements {
            let mut strings = element.fields();
            if !collection.hides(view, &element)?
                && let (Some(name), Some(value)) = (strings.next(), strings.next())
            {
                visit(name, &|| value.clone())?;
            }
        }
        Ok(next)
    }
}

fn is_collection(value: &TransactionValue) -> bool {
    CollectionKind::of(value.media_type.as_ref()) == Some(CollectionKind::Hash)
}

/// A parsed document, and the TTL of its key.
type OpenDocument = (Arc<HashDocument>, Option<Ttl>);

/// Returns `None` if the hash is a collection.
fn open_document(
    view: &mut TransactionView,
    key: &Key,
    budget: &Budget,
) -> Result<Option<OpenDocument>, ViewError> {
    let value = view.read(key, Projection::Full)?;
    if value.as_ref().is_some_and(is_collection) {
        return Ok(None);
    }

    let document = match view.pending_document(key) {
        Some((pending, _)) => Arc::clone(pending),
        None => Arc::new(parse(view, key, value.as_ref(), budget)?),
    };
    Ok(Some((document, value.and_then(|value| value.ttl))))
}

fn keep_if_unchanged(view: &mut TransactionView, key: &Key, document: Arc<HashDocument>) {
    if document.is_worth_keeping() && !document.is_changed() {
        view.keep_document(key.clone(), document);
    }
}

/// Returns the parsed form of a key's value, which the view may have kept.
fn parse(
    view: &mut TransactionView,
    key: &Key,
    value: Option<&TransactionValue>,
    budget: &Budget,
) -> Result<HashDocument, ViewError> {
    let Some(value) = value else { return Ok(HashDocument::default()) };
    if let Some(document) = view.take_document(key, value).and_then(Arc::into_inner) {
        return Ok(document);
    }

    match HashDocument::parse(value, budget) {
        // The view's other documents may be using the memory that this one needs.
        Err(ViewError::Service(error)) if error.is_retryable() => {
            serialize_all(view)?;
            view.forget_unchanged_documents();
            HashDocument::parse(value, budget)
        }
        parsed => parsed,
    }
}

fn visit_columns<E>(
    collection: &Collection,
    element: &Element,
    columns: Columns,
    visit: &mut impl FnMut(Bytes) -> Result<(), E>,
) -> Result<(), E> {
    // A slice would keep its whole page in memory, or the column that is omitted. Only an element of
    // an inline hash has its own buffer.
    let needs_copy = collection.paged_bytes().is_some() || columns != Columns::Both;
    columns.select(element.fields()).try_for_each(|string| {
        visit(if needs_copy { Bytes::copy_from_slice(&string) } else { string })
    })
}

/// No field of a document has a TTL.
fn expiry_in(document: &HashDocument, field: &[u8]) -> FieldExpiry {
    if document.get(field).is_some() { FieldExpiry::Never } else { FieldExpiry::NoField }
}

fn field_of<const N: usize>(item: &[Bytes; N]) -> &[u8] {
    item.first().map_or(&[], |field| field)
}
