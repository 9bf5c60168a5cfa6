//! Loads the keys that a read without locks names in advance.

use kvstore_storage::{SnapshotKind, StoreError};
use kvstore_structures::{ReadBarrier, ServiceError, TransactionView};
use kvstore_types::{Consistency, Key, Projection, limits::READ_KEYS_MAX};
use smallvec::SmallVec;

use crate::{
    Service, Session,
    admission::large_reads::classify_read_error,
    scheduler::spec::{DeclaredKeys, ReadRequirement},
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

    /// Returns the index of the request with which a batch of these requests begins to span shards.
    pub fn first_to_span_shards(&self, requests: impl Iterator<Item = Vec<Key>>) -> Option<usize> {
        self.store.first_to_span_shards(requests)
    }
}

impl Session<'_> {
    /// Fills an empty view for a read, with entries from one state of the store unless the store has
    /// shards. Keys that the caller may not read are omitted.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted or the store fails. Unless `is_one_command` is set, it
    /// also fails if the values are too large for one read, so that the caller divides its commands.
    pub async fn load_view(
        &self,
        view: &mut TransactionView,
        keys: DeclaredKeys,
        consistency: Consistency,
        is_one_command: bool,
    ) -> Result<(), ServiceError> {
        assert!(std::ptr::eq(self.caller, view.caller()), "the view has another caller");

        let keys = self.declare_readable_keys(view, keys);
        let KeysToLoad { all, value_count } = &keys;
        match &all[..] {
            [] => {}
            [key] => {
                let needs_value = *value_count > 0;
                let projection = if needs_value { Projection::Full } else { Projection::Header };
                view.insert(key, self.store.start_read(key, projection, consistency).await?);
            }
            _ if all.len() > READ_KEYS_MAX => {
                Box::pin(self.load_in_pieces(view, &keys, consistency)).await?;
            }
            _ => match self.store.read_values_and_headers(all, *value_count, consistency).await {
                Err(StoreError::TooLarge { .. }) if is_one_command => {
                    Box::pin(self.load_in_pieces(view, &keys, consistency)).await?;
                }
                entries => view.insert_all(all, entries?),
            },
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

    /// Loads more keys or values than one read of the store returns.
    async fn load_in_pieces(
        &self,
        view: &mut TransactionView,
        keys: &KeysToLoad,
        consistency: Consistency,
    ) -> Result<(), ServiceError> {
        let Err(error) = self.load_from_snapshot(view, keys, consistency).await else {
            return Ok(());
        };

        // Release the values that were read.
        *view = self.view(view.shared_caller(), 0);
        let value_keys = keys.all.get(..keys.value_count).unwrap_or_default();
        Err(classify_read_error(&self.scheduler.views, error.into(), value_keys).await)
    }

    async fn load_from_snapshot(
        &self,
        view: &mut TransactionView,
        keys: &KeysToLoad,
        consistency: Consistency,
    ) -> Result<(), StoreError> {
        if consistency == Consistency::Linearizable {
            self.store.pass_read_barrier().await?;
        }
        let snapshot = self.store.snapshot(SnapshotKind::Brief).await?;

        let mut unread = &keys.all[..];
        let mut value_count = keys.value_count;
        let mut piece_keys = READ_KEYS_MAX;
        while !unread.is_empty() {
            let (piece, rest) = unread.split_at(piece_keys.min(unread.len()));
            let read = match &snapshot {
                Some(snapshot) => snapshot.read_values_and_headers(piece, value_count),
                None => self.store.read_values_and_headers(piece, value_count, consistency),
            };

            match read.await {
                Err(StoreError::TooLarge { .. }) if piece.len() > 1 => piece_keys = piece.len() / 2,
                entries => {
                    view.insert_all(piece, entries?);
                    unread = rest;
                    value_count = value_count.saturating_sub(piece.len());
                    piece_keys = READ_KEYS_MAX.min(piece_keys + piece_keys / 4 + 1);
                }
            }
        }
        Ok(())
    }
}
