//! Loads the keys that a read without locks names in advance.

use kvstore_storage::{Destination, StoreError};
use kvstore_types::{
    Consistency, Key, Projection, Revision,
    limits::{PAGE_BYTES_MAX, READ_KEYS_MAX},
};
use smallvec::SmallVec;

use crate::{
    Permission, Service, ServiceError, Session,
    transactions::{
        concurrent_reads::read_concurrently,
        spec::{DeclaredKeys, ReadRequirement},
        view::{ReadBarrier, TransactionView},
    },
};

/// The distinct keys of a read.
struct KeysToLoad {
    all: SmallVec<Key, 1>,
    /// The number of leading keys whose values are needed. The others need only their headers.
    value_count: usize,
}

impl Service {
    /// Returns whether a read of several keys never sees part of a commit.
    #[must_use]
    pub fn has_common_snapshot(&self) -> bool {
        self.store.capabilities().common_snapshot
    }

    /// Returns whether unrelated writes may share a commit only if they have the same destination.
    #[must_use]
    pub fn has_shards(&self) -> bool {
        self.store.has_shards()
    }

    pub fn destination_of<'a>(&self, keys: impl IntoIterator<Item = &'a Key>) -> Destination {
        self.store.destination_of(keys)
    }
}

impl Session<'_> {
    /// Fills an empty view for a read. Each chunk of up to [`READ_KEYS_MAX`] keys comes from one
    /// snapshot. If their values are too large for that and `may_split` is set, the keys are read
    /// separately and checked afterward. Keys that the caller may not read are omitted.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted or the store fails.
    pub async fn load_view(
        &self,
        view: &mut TransactionView,
        keys: DeclaredKeys,
        consistency: Consistency,
        may_split: bool,
    ) -> Result<(), ServiceError> {
        assert!(std::ptr::eq(self.caller, view.caller()), "the view has another caller");

        let keys = self.declare_readable_keys(view, keys);
        if keys.all.len() == 1 {
            // A single key needs no snapshot.
            self.load_separately(view, &keys, consistency).await?;
        } else {
            match self.load_chunks(view, &keys, consistency).await {
                Ok(()) => {}
                Err(StoreError::TooLarge { .. }) if may_split => {
                    *view = self.view(view.shared_caller(), keys.all.len());
                    self.load_separately(view, &keys, consistency).await?;
                    Box::pin(self.check_separate_reads(view, &keys.all, consistency)).await?;
                }
                Err(error) => return Err(error.into()),
            }
        }

        // Loading a key has already made a cluster node catch up as far as `consistency` requires,
        // so reads of further keys do not have to wait for that again.
        view.allow_undeclared_reads(ReadBarrier::after_reading(keys.all.len()));
        Ok(())
    }

    /// Adds the keys that the caller may read to the view, and returns them without duplicates.
    #[inline]
    fn declare_readable_keys(&self, view: &mut TransactionView, keys: DeclaredKeys) -> KeysToLoad {
        let mut all = SmallVec::with_capacity(keys.len());
        let mut header_keys = Vec::new();
        let has_several_keys = keys.len() > 1;
        let mut value_count = 0;

        for (key, need) in keys {
            let needs_value = need >= ReadRequirement::Bytes;
            if !needs_value && has_several_keys {
                // Another command may need the value of the same key.
                header_keys.push(key);
            } else if self.caller.may_read(&key) && view.declare(&key) {
                all.push(key);
                value_count += usize::from(needs_value);
            }
        }

        for key in header_keys {
            if self.caller.may_read(&key) && view.declare(&key) {
                all.push(key);
            }
        }
        KeysToLoad { all, value_count }
    }

    /// Reads keys into the view one after another.
    #[inline]
    async fn load_separately(
        &self,
        view: &mut TransactionView,
        keys: &KeysToLoad,
        consistency: Consistency,
    ) -> Result<(), ServiceError> {
        for (index, key) in keys.all.iter().enumerate() {
            let needs_value = index < keys.value_count;
            let projection = if needs_value { Projection::Full } else { Projection::Header };
            match self.store.start_read(key, projection, consistency).await {
                Ok(entry) => view.insert(key, entry),
                Err(error) => {
                    // Release the values that were read.
                    *view = self.view(view.shared_caller(), 0);
                    return Err(Box::pin(self.classify_read_error(error.into(), &keys.all)).await);
                }
            }
        }
        Ok(())
    }

    /// Keeps a read atomic although a small memory budget has split it. If a key has changed in the
    /// meantime, the view counts as inconsistent, so the read is repeated on a snapshot.
    ///
    /// A read of more than [`READ_KEYS_MAX`] keys or [`PAGE_BYTES_MAX`] bytes is not promised to be
    /// atomic, and neither is one on a store without a common snapshot.
    async fn check_separate_reads(
        &self,
        view: &mut TransactionView,
        keys: &[Key],
        consistency: Consistency,
    ) -> Result<(), StoreError> {
        if keys.len() > READ_KEYS_MAX || !self.has_common_snapshot() {
            return Ok(());
        }

        // A missing key has no revision that would show that it has existed in between. These keys
        // are therefore read at one point in time, at which the others prove to have been unchanged.
        let (present, missing): (Vec<Key>, Vec<Key>) =
            keys.iter().cloned().partition(|key| view.stored_revision(key).is_some());
        let mut changed = self.find_created_key(&missing, consistency).await?;

        let mut bytes = 0;
        let headers: Vec<_> = present.iter().map(|key| (key, Projection::Header)).collect();
        read_concurrently(&*self.store, &headers, consistency, |key, current| {
            let earlier = view.stored_entry(key).map(|entry| entry.header);
            let current = current.map(|entry| entry.header);
            if earlier.map(|header| header.revision) != current.map(|header| header.revision) {
                changed = Some(key.clone());
            }

            // A value that has moved between two keys may have been read twice, but counts once.
            let lengths = [earlier, current].map(|header| header.map(|header| header.value_len));
            bytes += lengths.into_iter().min().flatten().unwrap_or(0);
        })
        .await?;

        if bytes <= PAGE_BYTES_MAX as u64
            && let Some(key) = changed
        {
            view.record_change(key);
        }
        Ok(())
    }

    /// Returns one of the keys unless all of them are missing at one point in time.
    async fn find_created_key(
        &self,
        keys: &[Key],
        consistency: Consistency,
    ) -> Result<Option<Key>, StoreError> {
        let Some(first) = keys.first() else { return Ok(None) };

        let are_all_missing = match self.store.read_many(keys, consistency).await {
            Ok(read) => read.value.iter().all(Option::is_none),
            Err(StoreError::TooLarge { .. }) => false,
            Err(error) => return Err(error),
        };
        Ok(if are_all_missing { None } else { Some(first.clone()) })
    }

    /// Reads keys into the view, with one snapshot for each chunk.
    async fn load_chunks(
        &self,
        view: &mut TransactionView,
        keys: &KeysToLoad,
        consistency: Consistency,
    ) -> Result<(), StoreError> {
        let mut value_count = keys.value_count;
        for chunk in keys.all.chunks(READ_KEYS_MAX) {
            let entries = self.store.read_values_and_headers(chunk, value_count, consistency);
            view.insert_all(chunk, entries.await?);
            value_count = value_count.saturating_sub(chunk.len());
        }
        Ok(())
    }

    /// Returns each key with its current revision, or with `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if a permission is missing or the store fails.
    pub async fn revisions(
        &self,
        keys: &[Key],
    ) -> Result<Vec<(Key, Option<Revision>)>, ServiceError> {
        for key in keys {
            self.caller.check_key(Permission::Read, key)?;
        }

        let keys: Vec<_> = keys.iter().map(|key| (key, Projection::Header)).collect();
        let mut revisions = Vec::with_capacity(keys.len());
        read_concurrently(&*self.store, &keys, Consistency::Linearizable, |key, entry| {
            revisions.push((key.clone(), entry.map(|entry| entry.header.revision)));
        })
        .await?;
        Ok(revisions)
    }
}
