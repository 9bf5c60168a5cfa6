//! Keeps [documents](crate::formats::document) parsed between the commands of a transaction. Otherwise
//! N commands would parse and serialize one hash N times, as a pipeline of `HINCRBY` commands on a hash
//! with hundreds of fields would.
//!
//! An unchanged document is remembered together with the buffer that it was parsed from. It is only
//! used while the key's value is that very buffer, so a rollback need not remove it.
//!
//! A changed document is *pending*, which means that it is the key's pending write. A later write
//! replaces it and a rollback restores it, like any other value. It is serialized when something needs
//! its bytes, or when the transaction ends (`transaction.rs`).

use std::sync::Arc;

use foldhash::{HashMap, fast::RandomState};
use indexmap::IndexSet;
use kvstore_types::{Key, MediaType, Ttl};

use super::{
    TransactionView,
    slots::{KeySlot, PendingDocument, PendingWrite},
};
use crate::{TransactionValue, ViewError, formats::document::HashDocument};

#[derive(Default)]
pub(super) struct Documents {
    unchanged: HashMap<Key, Arc<HashDocument>>,
    /// The keys that have had a pending document in the running transaction.
    edited: IndexSet<Key, RandomState>,
    /// The key of each pending document that has been serialized, in the order in which that happened.
    serialized: Vec<Key>,
}

impl TransactionView {
    /// Removes and returns the parsed form of a key's value, if the view has kept it.
    pub(crate) fn take_document(
        &mut self,
        key: &Key,
        value: &TransactionValue,
    ) -> Option<Arc<HashDocument>> {
        let document = self.documents.as_mut()?.unchanged.remove(key)?;
        let is_current = value.is_json() && std::ptr::eq(&**document.source(), &*value.bytes);
        is_current.then_some(document)
    }

    /// Keeps an unchanged document for later commands.
    pub(crate) fn keep_document(&mut self, key: Key, document: Arc<HashDocument>) {
        self.documents.get_or_insert_default().unchanged.insert(key, document);
    }

    /// Makes a changed document the pending write of a key. The caller has checked the permission, and
    /// that the document's JSON does not exceed the limit on values.
    pub(crate) fn put_document(
        &mut self,
        key: &Key,
        document: HashDocument,
        ttl: Option<Ttl>,
    ) -> Result<(), ViewError> {
        let media_type = Some(MediaType::json());
        let pending = PendingDocument {
            header: TransactionValue { media_type, ttl, ..TransactionValue::default() },
            document: Arc::new(document),
            is_valid_json: self.slots.find(key).is_some_and(KeySlot::is_missing_or_valid_json),
        };

        self.suppress_message(key)?;
        self.change(key, PendingWrite::Document(Box::new(pending)))?;
        self.documents.get_or_insert_default().edited.insert(key.clone());
        Ok(())
    }

    /// Returns a key's pending document, and the TTL that it will be stored with.
    #[inline]
    pub(crate) fn pending_document(&self, key: &Key) -> Option<(&Arc<HashDocument>, Option<Ttl>)> {
        self.documents.as_ref()?;
        let pending = self.slots.find(key)?.pending_document()?;
        Some((&pending.document, pending.header.ttl))
    }

    /// Returns a key's pending document for a further change. If a savepoint has been taken since the
    /// last change, then it shares the document, which must be replaced instead of modified.
    pub(crate) fn reopen_document(
        &mut self,
        key: &Key,
    ) -> Result<Option<&mut Arc<HashDocument>>, ViewError> {
        Ok(self.rewrite_document(key)?.map(|pending| &mut pending.document))
    }

    /// Repeats the write of a pending document, so that the savepoint covers what the caller changes.
    pub(super) fn rewrite_document(
        &mut self,
        key: &Key,
    ) -> Result<Option<&mut PendingDocument>, ViewError> {
        let Some(pending) = self.slots.find(key).and_then(KeySlot::pending_document) else {
            return Ok(None);
        };
        self.change(key, PendingWrite::Document(Box::new(pending.clone())))?;
        Ok(self.slots.find_mut(key).and_then(KeySlot::pending_document_mut))
    }

    /// Returns one of the keys that may have a pending document.
    #[inline]
    pub(crate) fn edited_document(&self, index: usize) -> Option<&Key> {
        self.documents.as_ref()?.edited.get_index(index)
    }

    pub(crate) fn record_serialization(&mut self, key: &Key) {
        self.documents.get_or_insert_default().serialized.push(key.clone());
    }

    #[inline]
    pub(crate) fn serialized_documents(&self) -> &[Key] {
        self.documents.as_ref().map_or(&[], |documents| &documents.serialized)
    }

    /// Frees the memory of a document whose value is being replaced.
    #[inline]
    pub(super) fn forget_unchanged_document(&mut self, key: &Key) {
        if let Some(documents) = &mut self.documents {
            documents.unchanged.remove(key);
        }
    }

    /// Frees the memory of the unchanged documents.
    pub(crate) fn forget_unchanged_documents(&mut self) {
        if let Some(documents) = &mut self.documents {
            documents.unchanged.clear();
        }
    }

    /// Runs a step that only changes how a write is represented, so it does not count as a write.
    pub(crate) fn without_counting_writes<T>(&mut self, step: impl FnOnce(&mut Self) -> T) -> T {
        let own_writes = self.current.write_count();
        let result = step(self);
        self.current.discount_writes_after(own_writes);
        result
    }
}
