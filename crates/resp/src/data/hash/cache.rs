//! Caches the hashes that the commands of a transaction or pipeline have parsed from JSON objects.
//! Without this cache, N commands on one hash would parse and serialize it N times.
//!
//! The *view* holds the transaction's reads and its uncommitted writes. It is always up to date on
//! whether a hash exists and when it expires, but its value may be older than the cached one. The
//! caller must write the changes back before any other command uses the value, and before the
//! commit.

use foldhash::HashMap;
use kvstore_service::{Budget, TransactionView};
use kvstore_types::{Key, Projection};

use crate::{
    data::hash::{
        document::RedisHash,
        open::{HashGrowth, OpenHash},
    },
    error::CommandError,
};

#[derive(Default)]
pub(crate) struct HashCache(HashMap<Key, OpenHash>);

impl HashCache {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn has_unwritten_changes(&self, key: &Key) -> bool {
        self.0.get(key).is_some_and(|open| open.hash.is_changed)
    }

    /// Takes a hash out of the cache, or parses it. A missing key is an empty hash. The caller must
    /// pass the result to [`Self::put_back`].
    pub(crate) fn open(
        &mut self,
        view: &mut TransactionView,
        budget: &Budget,
        key: &Key,
    ) -> Result<OpenHash, CommandError> {
        let content = view.get(key, Projection::Full)?;
        let cached = self.0.remove(key);
        let Some(content) = content else { return Ok(OpenHash::default()) };
        if let Some(cached) = cached {
            return Ok(cached);
        }

        match OpenHash::parse(&content, budget) {
            // The other cached hashes may be using the memory that this hash needs.
            Err(error) if error.is_retryable() && !self.is_empty() => {
                self.evict_all(view)?;
                OpenHash::parse(&content, budget)
            }
            parsed => parsed,
        }
    }

    pub(crate) fn put_back(&mut self, key: Key, open: OpenHash) {
        if open.is_worth_caching() {
            self.0.insert(key, open);
        }
    }

    /// Runs a command that can add `growth` to the stored value. The command must not fail after it
    /// has changed the hash.
    ///
    /// The write is *deferred*, which means that the change stays in the cache, if the hash is
    /// large enough to be cached and certainly stays within the limits on size and memory.
    /// Otherwise the change is written at once, so that this command gets any resulting error.
    pub(crate) fn update<T>(
        &mut self,
        view: &mut TransactionView,
        budget: &Budget,
        key: Key,
        growth: HashGrowth,
        command: impl FnOnce(&mut RedisHash) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        let mut open = self.open(view, budget, &key)?;

        let is_deferred = open.try_defer_write(view, budget, growth);
        if is_deferred {
            let result = command(&mut open.hash);
            // The view must always know whether the hash exists.
            let is_deleted = open.hash.is_changed && open.hash.len() == 0;
            let written = if is_deleted { open.write(view, &key) } else { Ok(()) };
            self.put_back(key, open);
            return written.and(result);
        }

        // The view may reject the new value, and the changed hash is then dropped from the cache.
        // Write the changes of earlier commands first, so that they are not lost with it.
        if let Err(error) = open.write(view, &key) {
            self.put_back(key, open);
            return Err(error);
        }

        // The hash is not put back, so the next command parses the value in the view again.
        let result = command(&mut open.hash)?;
        open.write(view, &key).map(|()| result)
    }

    /// Writes all changes to the view.
    pub(crate) fn write_all(&mut self, view: &mut TransactionView) -> Result<(), CommandError> {
        let result = self.0.iter_mut().try_for_each(|(key, open)| open.write_if_present(view, key));

        // Forget the hashes that have become collections. Commands change those without this cache,
        // so a cached copy would be outdated if the hash became a JSON object again.
        self.0.retain(|_, open| open.is_stored_as_json());
        result
    }

    /// Writes the changes of one hash to the view and forgets the hash.
    pub(crate) fn evict(
        &mut self,
        view: &mut TransactionView,
        key: &Key,
    ) -> Result<(), CommandError> {
        if let Some(open) = self.0.get_mut(key) {
            open.write_if_present(view, key)?;
        }
        self.0.remove(key);
        Ok(())
    }

    pub(crate) fn evict_all(&mut self, view: &mut TransactionView) -> Result<(), CommandError> {
        self.write_all(view)?;
        self.discard();
        Ok(())
    }

    /// Forgets all hashes, including their unwritten changes.
    pub(crate) fn discard(&mut self) {
        self.0.clear();
    }
}
