//! Reads many keys whose names a command learns only while it runs, from a listing or from a value.

use std::sync::Arc;

use kvstore_storage::{ReservedRead, StoreError, reserve_for_entry};
use kvstore_types::{Consistency, Entry, Key, Page, Projection, RangeQuery};

use super::{TransactionValue, TransactionView, ViewError, validation::can_read_at_once};
use crate::{
    Permission, ServiceError, change_feed::messages, collections::is_part,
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
        self.caller().check_range(Permission::Read, &query.range)?;
        // The listing may show the pending writes of earlier transactions in the group.
        self.current.depend_on_commit();

        let store = Arc::clone(self.reader.store());
        let page = self.reader.wait_for(read_page(&*store, query, Consistency::Linearizable))?;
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
            self.caller().check_key(Permission::Read, key).map_err(ViewError::from)?;
        }

        let store = Arc::clone(self.reader.store());
        for keys in keys.chunks(RETAINED_READ_KEYS_MAX) {
            let read = self.reader.wait_for(store.read_retained(keys))?;
            for mut entry in read.value {
                // Large values are read one at a time, so that they are never in memory together.
                if let Some(Entry { key, value: None, .. }) = &entry {
                    let whole = store.read(key, Projection::Full, Consistency::Linearizable);
                    entry = self.reader.wait_for(whole)?;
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
        self.validation.record_part_read();

        let page = self.reader.read_range(query)?;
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
            if self.slots.find(&entry.key).is_none_or(|slot| !slot.is_written()) {
                visit(&entry.key, &TransactionValue::from_entry(entry));
            }
        }

        // A page covers the keys after the query's cursor, up to and including the next cursor.
        for slot in self.slots.iter() {
            let key = slot.key();
            let is_on_page = query.range.contains(key)
                && is_visible(key.as_str())
                && query.after.as_ref().is_none_or(|after| key > after)
                && next.as_ref().is_none_or(|last| key <= last);
            if is_on_page && let Some(content) = slot.pending_value() {
                visit(key, content);
            }
        }

        next
    }

    /// Reads up to `READ_KEYS_MAX` keys in one round trip, for later calls of [`Self::get`]. A
    /// read without locks must call this before it uses undeclared keys.
    ///
    /// If such a read has too many keys to validate them, it is repeated on a snapshot. It does not
    /// start there, because taking a snapshot makes the embedded store write back its cache.
    ///
    /// # Errors
    /// Fails like [`Self::get`] and [`Self::require_thread`].
    pub fn load_undeclared(&mut self, keys: &[Key]) -> Result<(), ViewError> {
        for key in keys {
            self.caller().check_key(Permission::Read, key)?;
        }
        self.require_thread()?;

        let mut unread: Vec<Key> = keys.iter().filter(|key| self.is_unread(key)).cloned().collect();
        unread.sort_unstable();
        unread.dedup();
        if unread.is_empty() {
            return Ok(());
        }

        let is_validated_by_reading = !self.current.is_transaction() && !self.reader.has_snapshot();
        if is_validated_by_reading
            && !can_read_at_once(&self.reader, self.slots.len() + unread.len())
        {
            self.validation.require_repetition();
            return Err(ViewError::Interrupted);
        }
        self.validation.record_undeclared_reads();

        // Values that are too large to be read together are read one at a time by `get`.
        let Some(read) = self.reader.read_together(&unread)? else { return Ok(()) };

        // Each entry gets a reservation of its own instead of that of the read.
        drop(read.reservation);
        unread.iter().zip(read.value).try_for_each(|(key, entry)| self.add_undeclared(key, entry))
    }

    fn add_undeclared(&mut self, key: &Key, entry: Option<Entry>) -> Result<(), ViewError> {
        let reserved = entry.map(|entry| reserve_for_entry(self.limits.budget(), entry));
        let entry = reserved.transpose().map_err(StoreError::from).map_err(ServiceError::from)?;
        self.limits.charge_slot(
            &self.slots,
            key,
            entry.as_ref().and_then(|entry| entry.value.as_ref()),
        )?;

        let (_, slot) = self.slot(key)?;
        slot.set_stored(entry);
        Ok(())
    }

    fn is_unread(&self, key: &Key) -> bool {
        let Some(slot) = self.slots.find(key) else { return true };
        !slot.is_written() && !slot.was_read()
    }
}

fn is_ordinary_key(key: &str) -> bool {
    !messages::is_reserved(key) && !is_part(key)
}
