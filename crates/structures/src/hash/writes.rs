//! Changes the fields of a hash. Each write is atomic without a savepoint of its caller.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_storage::Budget;
use kvstore_types::{CollectionKind, Key, Projection};

use super::{
    Hash,
    conversion::{serialize_pending, store, store_with_field_ttls, try_store_paged},
    editor::HashEditor,
    is_collection, keep_if_unchanged, open_document, parse,
};
use crate::{
    Collection, CollectionSettings, FieldTtl, Permission, TransactionView, ViewError,
    formats::document::HashDocument, limits::PENDING_FIELDS_MAX,
};

/// The maximum length in bytes of the number that an increment can store.
const NUMBER_BYTES_MAX: usize = 330;
/// A byte needs up to six bytes in JSON.
const ESCAPED_BYTES_MAX: usize = 6;
/// Each string in JSON needs quotes and a separator.
const STRING_OVERHEAD_BYTES: usize = 3;

/// The changes of an edit, apart from removing fields and TTLs. They decide which form the hash needs.
#[derive(Clone, Copy)]
pub enum EditScope<'a> {
    /// It may store these names and values, and the result of one increment.
    Stores(&'a [Bytes]),
    /// It may give a TTL to those of these fields that exist.
    Expires(&'a [Bytes]),
    /// It sets at least one field with a TTL.
    StoresExpiring,
}

impl Hash {
    /// Sets fields to values, as `HSET` does, and returns the number of new fields.
    pub fn set_all(
        view: &mut TransactionView,
        key: Key,
        budget: &Budget,
        pairs: &[[Bytes; 2]],
        ttl: FieldTtl,
    ) -> Result<usize, ViewError> {
        let set_all = |hash: &mut HashEditor<'_>| {
            hash.count_where(pairs, |hash, [field, value]| hash.set(field, value, ttl))
        };
        if let FieldTtl::Until(_) = ttl {
            return Self::edit(view, key, budget, EditScope::StoresExpiring, set_all);
        }

        // A value that makes the hash large goes directly into a page, without being encoded as JSON.
        let strings = pairs.as_flattened();
        if strings.iter().any(|string| view.collections().is_large_document(string.len())) {
            view.caller().check_key(Permission::Write, &key)?;
            serialize_pending(view, &key)?;

            if let Some((document, key_ttl)) = open_document(view, &key, budget)?
                && let Some(count) =
                    try_store_paged(view, &key, &document, key_ttl, |paged, view| {
                        set_all(&mut HashEditor::of_collection(paged, view))
                    })?
            {
                return Ok(count);
            }
        }

        Self::edit(view, key, budget, EditScope::Stores(strings), set_all)
    }

    /// Runs `command` on a hash and saves its changes. Apart from the errors of its editor, the command
    /// must not fail after it has changed the hash.
    pub fn edit<T, E: From<ViewError>>(
        view: &mut TransactionView,
        key: Key,
        budget: &Budget,
        scope: EditScope<'_>,
        command: impl FnOnce(&mut HashEditor<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        view.caller().check_key(Permission::Write, &key).map_err(ViewError::from)?;

        let fields_with_ttl = match scope {
            EditScope::Stores(added) => return edit_in_place(view, key, budget, added, command),
            EditScope::Expires(fields) => Some(fields),
            EditScope::StoresExpiring => None,
        };

        // A document becomes a collection only if one of its fields will get a TTL.
        if let Some((document, ttl)) = open_document(view, &key, budget)? {
            let exists = |field: &Bytes| document.get(field).is_some();
            if fields_with_ttl.is_none_or(|fields| fields.iter().any(exists)) {
                return store_with_field_ttls(view, key, &document, ttl, |hash, view| {
                    command(&mut HashEditor::of_collection(hash, view))
                });
            }
            keep_if_unchanged(view, &key, document);
        }
        edit_in_place(view, key, budget, &[], command)
    }
}

/// Edits a hash in the form that it has. `added` has the strings that the command may store.
fn edit_in_place<T, E: From<ViewError>>(
    view: &mut TransactionView,
    key: Key,
    budget: &Budget,
    added: &[Bytes],
    command: impl FnOnce(&mut HashEditor<'_>) -> Result<T, E>,
) -> Result<T, E> {
    let growth = Growth::new(view, budget, added);

    // An earlier command may have left a pending document, which this one can change further.
    if let Some(pending) = view.reopen_document(&key)? {
        if let Some(document) = growth.prepare_pending(pending) {
            let result = command(&mut HashEditor::of_document(document));
            if document.len() == 0 {
                view.delete(&key)?;
            }
            return result;
        }
        serialize_pending(view, &key)?;
    }

    let value = view.read(&key, Projection::Full)?;
    if value.as_ref().is_some_and(is_collection) {
        return view.with_savepoint(|view| {
            let mut hash = Collection::open_for_write(view, key, CollectionKind::Hash)?;
            let result = command(&mut HashEditor::of_collection(&mut hash, view))?;
            hash.save(view)?;
            Ok(result)
        });
    }

    let mut document = parse(view, &key, value.as_ref(), budget)?;
    let may_stay_parsed = document.is_worth_keeping() && growth.make_room(&mut document);
    let result = command(&mut HashEditor::of_document(&mut document));

    let ttl = value.and_then(|value| value.ttl);
    if !document.is_changed() {
        keep_if_unchanged(view, &key, Arc::new(document));
    } else if may_stay_parsed && document.len() > 0 {
        view.put_document(&key, document, ttl)?;
    } else {
        // The document may exceed a limit, and this command must get that error.
        store(view, &key, &document, ttl)?;
    }
    result
}

/// What one command may add to a document, and the limits within which the document can stay parsed.
struct Growth<'a> {
    bytes_max: usize,
    budget: &'a Budget,
    value_bytes_max: usize,
    settings: CollectionSettings,
}

impl<'a> Growth<'a> {
    fn new(view: &TransactionView, budget: &'a Budget, added: &[Bytes]) -> Self {
        let strings =
            added.iter().map(|text| text.len() * ESCAPED_BYTES_MAX + STRING_OVERHEAD_BYTES);
        Self {
            bytes_max: strings.sum::<usize>() + NUMBER_BYTES_MAX,
            budget,
            value_bytes_max: view.value_bytes_max(),
            settings: *view.collections(),
        }
    }

    /// Returns whether the document certainly stays within the limits on size and memory.
    fn make_room(&self, document: &mut HashDocument) -> bool {
        document.make_room(self.budget, self.bytes_max, self.value_bytes_max)
    }

    /// Returns a pending document that the command may modify, or `None` if it must be stored first.
    fn prepare_pending<'d>(
        &self,
        pending: &'d mut Arc<HashDocument>,
    ) -> Option<&'d mut HashDocument> {
        let is_large = self.settings.is_large_document(pending.estimated_bytes());
        let was_large = self.settings.is_large_document(pending.source().len());
        if is_large && !was_large && pending.len() >= PENDING_FIELDS_MAX {
            return None;
        }

        let is_in_savepoint = Arc::get_mut(pending).is_none();
        if is_in_savepoint {
            // Each further savepoint would need another copy, whereas a paged hash needs none.
            if is_large && pending.has_only_strings() {
                return None;
            }
            *pending = Arc::new(pending.copy(self.budget)?);
        }

        let document = Arc::get_mut(pending)?;
        self.make_room(document).then_some(document)
    }
}
