//! Stores a parsed document, either as JSON or as a collection.

use std::sync::Arc;

use kvstore_types::{CollectionKind, Key, Ttl, limits::HASH_CONVERTED_FIELDS_MAX};

use crate::{Collection, TransactionView, ViewError, formats::document::HashDocument};

/// Serializes the pending document of a key, if it has one.
#[inline]
pub(crate) fn serialize_pending(view: &mut TransactionView, key: &Key) -> Result<(), ViewError> {
    let Some((document, ttl)) = view.pending_document(key) else { return Ok(()) };
    let document = Arc::clone(document);
    view.record_serialization(key);
    view.without_counting_writes(|view| store(view, key, &document, ttl))
}

#[inline]
pub(crate) fn serialize_all(view: &mut TransactionView) -> Result<(), ViewError> {
    let mut index = 0;
    while let Some(key) = view.edited_document(index).cloned() {
        serialize_pending(view, &key)?;
        index += 1;
    }
    Ok(())
}

/// Stores a document as JSON. It deletes an empty one, and pages a large one if that is possible.
pub(super) fn store(
    view: &mut TransactionView,
    key: &Key,
    document: &HashDocument,
    ttl: Option<Ttl>,
) -> Result<(), ViewError> {
    if document.len() == 0 {
        return view.delete(key);
    }

    let json = document.to_json();
    if view.collections().is_large_document(json.len())
        && try_store_paged(view, key, document, ttl, |_, _| Ok(()))?.is_some()
    {
        return Ok(());
    }
    view.put_edited_json(key, json, ttl)
}

/// Stores a document as a paged hash, after applying `edit` to that. Returns `None` and changes
/// nothing if the hash must stay a document.
pub(super) fn try_store_paged<T>(
    view: &mut TransactionView,
    key: &Key,
    document: &HashDocument,
    ttl: Option<Ttl>,
    edit: impl FnOnce(&mut Collection, &mut TransactionView) -> Result<T, ViewError>,
) -> Result<Option<T>, ViewError> {
    // The limit on fields applies only to a hash that was already large when it was stored. A hash
    // that has just become large is bounded by the limit on the arguments of a command.
    let stored_bytes = document.source().len();
    let is_too_long = view.collections().is_large_document(stored_bytes)
        && document.len() > HASH_CONVERTED_FIELDS_MAX;
    if is_too_long || !view.can_afford(document.len(), stored_bytes) || !document.has_only_strings()
    {
        return Ok(None);
    }

    let paged = Collection::empty(key.clone(), CollectionKind::Hash, ttl);
    match convert(view, document, paged, edit) {
        // The JSON object may still fit into the transaction.
        Err(ViewError::TooManyKeys | ViewError::TooManyBytes(_)) => Ok(None),
        Err(ViewError::Service(error)) if error.is_too_large_to_read() => Ok(None),
        result => result.map(Some),
    }
}

/// Stores a document as a collection, after `edit` has given some of its fields a TTL.
pub(super) fn store_with_field_ttls<T, E: From<ViewError>>(
    view: &mut TransactionView,
    key: Key,
    document: &HashDocument,
    ttl: Option<Ttl>,
    edit: impl FnOnce(&mut Collection, &mut TransactionView) -> Result<T, E>,
) -> Result<T, E> {
    if document.len() > HASH_CONVERTED_FIELDS_MAX {
        return Err(ViewError::TtlOnLongDocument.into());
    }
    if !document.has_only_strings() {
        return Err(ViewError::TtlOnJsonValues.into());
    }
    convert(view, document, Collection::empty_with_field_ttls(key, ttl), edit)
}

/// Copies the fields into an empty collection, applies `edit` and saves it. Changes nothing if any
/// step fails.
fn convert<T, E: From<ViewError>>(
    view: &mut TransactionView,
    document: &HashDocument,
    mut collection: Collection,
    edit: impl FnOnce(&mut Collection, &mut TransactionView) -> Result<T, E>,
) -> Result<T, E> {
    view.with_savepoint(|view| {
        for [field, value] in document.pairs() {
            collection.append_field(view, &field.bytes(), &value.bytes())?;
        }

        let result = edit(&mut collection, view)?;
        collection.save(view)?;
        Ok(result)
    })
}
