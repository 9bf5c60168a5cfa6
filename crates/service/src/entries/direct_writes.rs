//! Writes of Redis commands that go straight to the store, because they need no transaction: plain
//! puts, and patches that the store computes.

use std::sync::Arc;

use kvstore_structures::{Channel, LongName, Permission, ServiceError, messages};
use kvstore_types::{Item, Key, Mutation, Patch, WriteBatch};

use crate::{BatchOutcome, Session, admission::low_space::SpaceClaim};

impl Session<'_> {
    /// Applies a patch instead of a transaction that keeps conflicting. The store computes a patch
    /// at the point where it orders writes, so a patch cannot conflict. Like a transaction, it
    /// publishes no message.
    ///
    /// # Errors
    /// Fails if a permission is missing or the store fails.
    pub async fn patch_key(
        &self,
        key: Key,
        name: Option<LongName>,
        patch: Patch,
    ) -> Result<BatchOutcome, ServiceError> {
        // A write of a key under `pubsub:` is published as a message, unless its batch also has a
        // silence marker. `name` is the original Redis name of a key that had to be shortened.
        let marker = self.silence_marker_if_needed(&key);
        let item = Item { key, mutation: Mutation::Patch(patch), condition: None };
        self.check_item(0, &item)?;

        let name = name.map(|name| name.to_item());
        let items = [item].into_iter().chain(marker).chain(name).collect();
        let batch =
            WriteBatch::last_of_each(items).map_err(|_| ServiceError::unexpected_outcome())?;
        self.write_checked(batch, None).await
    }

    /// Returns the item that keeps the change feed from publishing a write of this key.
    fn silence_marker_if_needed(&self, key: &Key) -> Option<Item> {
        let marker = messages::silence_item_for(key)?;
        self.has_change_feed().then_some(marker)
    }

    /// Commits unconditional puts as one batch, in which the last value for each key wins.
    ///
    /// Returns `false` without writing anything if the puts need a transaction. That is the case if
    /// a key is locked, because bypassing the lock could starve its holder. It is also the case if
    /// a put must be rejected individually, or if a key under `pubsub:` must be stored without
    /// publishing it, or if separate commands would form a batch that spans shards. For
    /// `is_divisible`, see [`crate::TransactionSpec::is_divisible`].
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn put_all(
        &self,
        mut items: Vec<Item>,
        names: &[LongName],
        is_divisible: bool,
    ) -> Result<bool, ServiceError> {
        if !items.iter().all(|item| self.is_plain_put(item))
            || self.scheduler.is_any_locked(items.iter().map(|item| &item.key))
        {
            return Ok(false);
        }

        items.extend(names.iter().map(LongName::to_item));
        let Ok(batch) = WriteBatch::last_of_each(items) else { return Ok(false) };
        if is_divisible && (self.store.spans_shards(&batch) || self.hides_cache_writes(&batch)) {
            return Ok(false);
        }

        let claim = SpaceClaim { class: self.caller.space_class(&batch), is_divisible };
        self.scheduler.admit_to_cache(&batch, claim).await?;
        self.scheduler.write_admitted(&Arc::new(batch), claim).await?;
        Ok(true)
    }

    /// Returns whether the leader would get cache writes and durable writes in one batch. It would take
    /// them for an atomic batch, which it must accept even if the cache has no space.
    fn hides_cache_writes(&self, batch: &WriteBatch) -> bool {
        self.scheduler
            .state
            .cache()
            .is_some_and(|cache| self.is_follower() && cache.is_mixed(batch))
    }

    /// Returns whether an item is a permitted, unconditional put that would publish no message.
    fn is_plain_put(&self, item: &Item) -> bool {
        let Mutation::Put { value, .. } = &item.mutation else { return false };
        self.check_value_size(value.len(), None).is_ok()
            && item.condition.is_none()
            && Channel::from_key(&item.key).is_none()
            && self.caller.check_key(Permission::Write, &item.key).is_ok()
    }
}
