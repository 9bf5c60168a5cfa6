//! Lists a range of keys within a transaction, taking its pending writes into account.
//!
//! A *part* is a hidden entry with elements of a large collection, whose *head* is the entry under
//! the collection's key. A *bundle* is a list of transactions (*jobs*) that share one view and one
//! commit.

use std::sync::Arc;

use kvstore_storage::ReservedRead;
use kvstore_types::{Consistency, Entry, Key, Page, Projection, RangeQuery};

use super::TransactionView;
use crate::{
    Permission, TransactionValue, ViewError, change_feed::messages, collections::is_part,
    entries::read_range::page::read_page, limits::RETAINED_READ_KEYS_MAX,
};

impl TransactionView {
    /// Calls `visit` for each key in one page of a range, taking pending writes into account. The
    /// query's projection determines whether values are included. Returns the cursor for the next
    /// page.
    ///
    /// Listed keys do not become conditions of the commit.
    pub fn list(
        &mut self,
        query: &RangeQuery,
        visit: impl FnMut(&Key, &TransactionValue),
    ) -> Result<Option<Key>, ViewError> {
        self.caller.check_range(Permission::Read, &query.range)?;
        // The listing may show the pending writes of earlier jobs in the bundle.
        self.usage.may_see_others = true;

        let store = Arc::clone(&self.resources.store);
        let page = self.block_on_read(read_page(&*store, query, Consistency::Linearizable))?;
        Ok(self.visit_page(query, page, is_ordinary_key, visit))
    }

    /// Calls `visit` with the current value of each key that a listing without values has returned,
    /// or with `None` if the key is gone. These keys do not become conditions of the commit either.
    ///
    /// # Errors
    /// Fails like [`Self::get`], or if `visit` fails.
    pub fn visit_listed_values<E: From<ViewError>>(
        &mut self,
        keys: &[Key],
        mut visit: impl FnMut(Option<&TransactionValue>) -> Result<(), E>,
    ) -> Result<(), E> {
        for key in keys {
            self.caller.check_key(Permission::Read, key).map_err(ViewError::from)?;
        }

        let store = Arc::clone(&self.resources.store);
        for keys in keys.chunks(RETAINED_READ_KEYS_MAX) {
            let read = self.block_on_read(store.read_retained(keys))?;
            for mut entry in read.value {
                // Large values are read one at a time, so that they are never in memory together.
                if let Some(Entry { key, value: None, .. }) = &entry {
                    let whole = store.read(key, Projection::Full, Consistency::Linearizable);
                    entry = self.block_on_read(whole)?;
                }
                visit(entry.as_ref().map(TransactionValue::from_entry).as_ref())?;
            }
        }
        Ok(())
    }

    /// Like [`Self::list`], but for the parts of one collection. An unchanged head proves that the
    /// parts are unchanged, so validating the head's revision also validates this listing.
    pub(crate) fn list_parts(
        &mut self,
        query: &RangeQuery,
        visit: impl FnMut(&Key, &TransactionValue),
    ) -> Result<Option<Key>, ViewError> {
        self.check_time()?;
        self.parts.needs_validation = true;

        let store = Arc::clone(&self.resources.store);
        let snapshot = self.snapshot.clone();
        let page = self.block_on_read(match &snapshot {
            Some(snapshot) => snapshot.read_range(query),
            None => store.read_range(query, self.consistency),
        })?;
        Ok(self.visit_page(query, page, is_part, visit))
    }

    /// Visits the unchanged entries of a page, and then the pending writes that belong to it.
    fn visit_page(
        &self,
        query: &RangeQuery,
        page: ReservedRead<Page>,
        is_visible: fn(&str) -> bool,
        mut visit: impl FnMut(&Key, &TransactionValue),
    ) -> Option<Key> {
        let Page { entries, next, .. } = page.value;
        for entry in &entries {
            if self.find_slot(&entry.key).is_none_or(|slot| slot.change.is_unchanged()) {
                visit(&entry.key, &TransactionValue::from_entry(entry));
            }
        }

        // A page covers the keys after the query's cursor, up to and including the next cursor.
        for slot in self.slots.iter() {
            let key = &slot.key;
            let is_on_page = query.range.contains(key)
                && is_visible(key.as_str())
                && query.after.as_ref().is_none_or(|after| key > after)
                && next.as_ref().is_none_or(|last| key <= last);
            if is_on_page && let Some(content) = slot.change.value() {
                visit(key, content);
            }
        }

        next
    }
}

fn is_ordinary_key(key: &str) -> bool {
    !messages::is_reserved(key) && !is_part(key)
}
