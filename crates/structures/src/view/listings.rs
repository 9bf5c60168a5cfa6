//! Lists ranges of keys or parts on a view.

use std::sync::Arc;

use kvstore_types::{Consistency, Entry, Key, Page, Projection, RangeQuery, Ttl};

use super::{
    TransactionView, ViewError,
    slots::{PendingWrite, ReadDependency},
};
use crate::{
    Permission,
    formats::value::TransactionValue,
    hidden::{messages, part_keys::is_part},
    limits::{LISTING_MARKER_MARGIN, RETAINED_READ_KEYS_MAX},
};

/// The result of [`TransactionView::delete_listed`].
pub struct DeletedPage {
    pub keys: Vec<Key>,
    /// Whether the store has one of those keys. Otherwise, all of them were pending writes.
    pub has_stored_keys: bool,
    /// The cursor for the next page.
    pub next: Option<Key>,
}

impl TransactionView {
    /// Like [`Self::list`], but visits a pending document without its bytes.
    pub(crate) fn list_page(
        &mut self,
        query: &RangeQuery,
        visit: impl FnMut(&Key, &TransactionValue),
    ) -> Result<Option<Key>, ViewError> {
        self.caller().check_range(Permission::Read, &query.range)?;
        // The listing may show the pending writes of earlier transactions in the group.
        self.current.depend_on_commit();

        let page = self.reader.read_page(query)?;
        self.visit_page(query, &page.value, is_ordinary_key, visit);
        Ok(page.value.next)
    }

    /// Makes all further reads come from one snapshot, so that a listing of any length shows the same
    /// state as the other reads. A store with shards has no snapshots, so nothing changes there.
    ///
    /// # Errors
    /// Fails like [`Self::require_thread`], and if the store fails.
    pub fn isolate_listings(&mut self) -> Result<(), ViewError> {
        if !self.reader.has_snapshot() {
            if !self.reader.begin_snapshot()? {
                return Ok(());
            }
            self.check_earlier_reads()?;
        }

        if self.current.is_transaction() {
            self.read_value(
                &messages::LISTING_MARKER,
                Projection::Header,
                ReadDependency::Revision,
            )?;
        }
        Ok(())
    }

    /// Checks that the snapshot has the entries that the view has read before it.
    fn check_earlier_reads(&mut self) -> Result<(), ViewError> {
        // A busy key could change before every snapshot, unless the attempt starts with one.
        self.validation.record_undeclared_reads();

        let read_slots = self.slots.iter().filter(|slot| slot.was_read());
        let keys: Vec<Key> = read_slots.map(|slot| slot.key().clone()).collect();
        for keys in keys.chunks(RETAINED_READ_KEYS_MAX) {
            let read = self.reader.read_headers(keys)?;
            for (key, entry) in keys.iter().zip(&read.value) {
                self.check_revision(key, entry.as_ref());
            }
        }
        Ok(())
    }

    /// Two transactions could each list keys and then create one that the other should have seen.
    /// A commit cannot have a condition on a range, so both write the same hidden key instead.
    pub(super) fn order_after_other_listings(&mut self) {
        if !self.reader.has_snapshot() {
            return;
        }

        let has_listed = self.slots.find(&messages::LISTING_MARKER).is_some();
        let may_create_keys = self.slots.iter().any(|slot| slot.pending_value().is_some());
        if has_listed && may_create_keys {
            // The marker must outlive every transaction that has seen it missing.
            let limits = self.time_limits;
            let lifetime = limits.transaction + limits.lock_wait + LISTING_MARKER_MARGIN;
            let ttl = Ttl::from_seconds(lifetime.as_secs()).ok();
            let marker = TransactionValue { ttl, ..TransactionValue::default() };
            self.slots.write_beyond_limits(&messages::LISTING_MARKER, PendingWrite::Put(marker));
        }
    }

    /// Deletes the keys of one page for which `includes` returns `true`. The commit fails if another
    /// client has written one of them, because that client could have moved its value to a key that the
    /// page lacks.
    ///
    /// # Errors
    /// Fails like [`Self::list`] and [`Self::delete`].
    pub fn delete_listed(
        &mut self,
        query: &RangeQuery,
        includes: impl Fn(&Key) -> bool,
    ) -> Result<DeletedPage, ViewError> {
        self.caller().check_range(Permission::Read, &query.range)?;
        self.current.depend_on_commit();
        let page = self.reader.read_retained_page(query)?;

        let mut keys = Vec::new();
        self.visit_page(query, &page.value, is_ordinary_key, |key, _| keys.push(key.clone()));
        keys.retain(&includes);
        for key in &keys {
            self.delete(key)?;
        }

        let has_stored_keys =
            !keys.is_empty() && page.value.entries.iter().any(|entry| includes(&entry.key));

        // In a cache, some key would expire during every attempt.
        let commit_time = self.now.plus_seconds(self.time_limits.transaction.as_secs());
        for entry in page.value.entries {
            if includes(&entry.key) && entry.header.is_live(commit_time) {
                let key = entry.key.clone();
                self.insert(&key, Some(entry));
                self.current.record_read();
                self.slot(&key)?.1.depend_on(ReadDependency::Revision);
            }
        }
        Ok(DeletedPage { keys, has_stored_keys, next: page.value.next })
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
        self.visit_page(query, &page.value, is_part, visit);
        Ok(page.value.next)
    }

    /// Visits the unchanged entries of a page, and then the pending writes that belong to it.
    fn visit_page(
        &self,
        query: &RangeQuery,
        page: &Page,
        is_visible: fn(&str) -> bool,
        mut visit: impl FnMut(&Key, &TransactionValue),
    ) {
        let Page { entries, next, .. } = page;
        for entry in entries {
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
    }
}

pub(super) fn is_ordinary_key(key: &str) -> bool {
    !messages::is_reserved(key) && !is_part(key)
}
