//! Authenticates tokens against this node's cache of the
//! [access document](crate::tokens::access_document). The *root token* comes from `KVSTORE_TOKEN`
//! and is not in that document.
//!
//! Each node reloads the document frequently, so a token that is revoked on one node is rejected by
//! all nodes within [`CACHE_TTL`]. A node that cannot read the document for that long accepts only
//! the root token, except for `/metrics`. A *stale read* returns this node's local data, which may
//! lack revocations, so it is not enough either.

pub(crate) mod access_document;
mod failure;
mod table;
mod updates;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use arc_swap::{ArcSwap, ArcSwapOption};
use blake3::Hash;
use kvstore_structures::{Caller, ROOT_NAME};
use kvstore_types::Timestamp;
use tokio::sync::Mutex;

pub use self::failure::AuthenticationFailure;
use self::table::{CachedToken, TableState, TokenTable};

/// How long the cached access document is trusted after it was read.
pub(crate) const CACHE_TTL: Duration = Duration::from_secs(4);

/// This node's cache of valid tokens.
#[derive(Debug, Default)]
pub struct TokenCache {
    root: ArcSwapOption<RootToken>,
    table: ArcSwap<TokenTable>,
    /// Held from reading or changing the document until the cache is updated, so that an older
    /// version cannot overwrite a newer one.
    pub(crate) update_lock: Mutex<()>,
    /// Held by a request that lists or changes tokens. The document is read outside the memory
    /// budget, so this lock limits the number of copies in memory.
    pub(crate) administration_lock: Mutex<()>,
    /// Incremented whenever a token may have been revoked or changed.
    generation: AtomicU64,
}

/// The root token, which has all permissions except `reserve`.
#[derive(Debug)]
struct RootToken {
    hash: Hash,
    caller: Arc<Caller>,
}

impl TokenCache {
    /// Sets the root token. Streams that were opened with the previous root token are closed.
    pub fn set_root(&self, token: &str) {
        let hash = blake3::hash(token.as_bytes());
        if self.root.load().as_ref().is_some_and(|root| root.hash == hash) {
            return;
        }

        let root = RootToken { hash, caller: Arc::new(Caller::root()) };
        let before = self.root.swap(Some(Arc::new(root)));
        self.generation.fetch_add(1, Ordering::Release);
        if let Some(before) = before {
            before.caller.revoke();
        }
    }

    /// Returns whether the server has a root token, which is required for creating other tokens.
    #[must_use]
    pub fn has_root(&self) -> bool {
        self.root.load().is_some()
    }

    /// Returns whether the node is ready to authenticate callers. It is not ready while it knows
    /// the store's tokens only from stale reads. A node without a root token must also be able to
    /// read them.
    #[must_use]
    pub fn can_admit(&self) -> bool {
        let table = self.table.load();
        if table.state == TableState::Unconfirmed {
            return false;
        }
        self.has_root() || !table.is_unreadable()
    }

    /// Returns whether only stale reads of the document have succeeded since startup.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.table.load().state == TableState::Unconfirmed
    }

    /// Returns whether the cached document is still valid.
    pub(crate) fn is_current(&self) -> bool {
        matches!(self.table.load().state, TableState::Confirmed { valid_until, .. } if Instant::now() <= valid_until)
    }

    /// Returns whether the store contains any tokens.
    #[must_use]
    pub fn has_tokens(&self) -> bool {
        self.table.load().has_tokens()
    }

    /// Returns a counter for cache invalidation. A result of [`Self::caller`] remains valid until
    /// the counter changes.
    pub(crate) fn generation(&self) -> u64 {
        self.invalidate_if_expired();
        self.generation.load(Ordering::Acquire)
    }

    /// Returns the caller for `token`.
    ///
    /// # Errors
    /// Fails if the token is missing, is invalid, or cannot currently be verified.
    pub fn caller(&self, token: Option<&[u8]>) -> Result<Arc<Caller>, AuthenticationFailure> {
        self.invalidate_if_expired();
        let root = self.root.load();
        let table = self.table.load();

        let Some(root) = &*root else {
            return table.caller_without_root();
        };

        let hash = blake3::hash(token.ok_or(AuthenticationFailure::NoToken)?);
        // Hashes are compared in constant time, and the timing of a lookup by hash reveals nothing
        // about a token.
        if hash == root.hash {
            return Ok(Arc::clone(&root.caller));
        }

        match table.by_hash.get(hash.as_bytes()) {
            Some(token) if !token.caller.is_revoked() => Ok(Arc::clone(&token.caller)),
            _ => Err(table.lookup_failure()),
        }
    }

    /// Returns a metrics-only caller, for use when [`Self::caller`] returns
    /// [`AuthenticationFailure::Unreadable`].
    pub(crate) fn metrics_caller(&self, token: &[u8], now: Timestamp) -> Option<Arc<Caller>> {
        let caller =
            self.table.load().metrics_callers.get(blake3::hash(token).as_bytes()).cloned()?;
        let has_expired = caller.expires_at().is_some_and(|expiry| expiry <= now);
        if self.has_root() && !has_expired { Some(caller) } else { None }
    }

    /// Returns the URL signing key and the caller for the token called `name`.
    pub(crate) fn signer(
        &self,
        name: &str,
    ) -> Result<([u8; 32], Arc<Caller>), AuthenticationFailure> {
        self.invalidate_if_expired();
        let root = self.root.load_full().ok_or(AuthenticationFailure::NotConfigured)?;
        if name == ROOT_NAME {
            return Ok((*root.hash.as_bytes(), Arc::clone(&root.caller)));
        }

        let table = self.table.load();
        let found = table
            .by_hash
            .iter()
            .find(|(_, token)| token.record.name == name && !token.caller.is_revoked());
        let (hash, token) = found.ok_or(table.lookup_failure())?;

        let key = blake3::keyed_hash(root.hash.as_bytes(), hash);
        Ok((*key.as_bytes(), Arc::clone(&token.caller)))
    }

    /// Invalidates the cache if it has expired. Every lookup calls this, because a
    /// process that was suspended may serve requests before its next reload.
    fn invalidate_if_expired(&self) {
        let table = self.table.load();
        // A store without tokens is open to everyone, and it stays open while it cannot be read.
        let TableState::Confirmed { valid_until, has_tokens: true } = table.state else { return };
        if Instant::now() <= valid_until {
            return;
        }

        let records = table.by_hash.values().map(|token| &token.record);
        let is_replaced =
            self.try_replace(&table, TokenTable::metrics_only(TableState::Outdated, records));
        if is_replaced {
            tracing::warn!(
                "cannot read the store's tokens; until this is resolved, this node accepts \
                 KVSTORE_TOKEN for all requests and other tokens only for /metrics"
            );
        }
    }

    /// Replaces the table if it is still `before`, and returns whether it did. The callers that the
    /// new table lacks are revoked.
    fn try_replace(&self, before: &Arc<TokenTable>, table: TokenTable) -> bool {
        let table = Arc::new(table);
        let previous = self.table.compare_and_swap(before, Arc::clone(&table));
        if !Arc::ptr_eq(&previous, before) {
            return false;
        }

        // An open store has no caller to revoke, but connections must still authenticate again.
        if before.is_open() != table.is_open() {
            self.generation.fetch_add(1, Ordering::Release);
        }

        for (hash, CachedToken { caller, .. }) in &before.by_hash {
            let is_kept =
                table.by_hash.get(hash).is_some_and(|token| Arc::ptr_eq(caller, &token.caller));
            if !is_kept {
                caller.revoke();
                self.generation.fetch_add(1, Ordering::Release);
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{TokenRecord, TokenSpec, tokens::access_document::AccessDocument};
    use kvstore_structures::{Permission, PermissionGrant};

    fn document(tokens: &[(&str, Permission)]) -> AccessDocument {
        let record = |(name, permission): &(&str, Permission)| {
            let new = TokenSpec {
                name: (*name).into(),
                grants: vec![PermissionGrant::unscoped(&[*permission])],
                ttl_seconds: Some(10),
                requests_per_second: None,
            };
            TokenRecord::new(
                new,
                Timestamp::ZERO,
                blake3::hash(name.as_bytes()).to_hex().to_string(),
            )
        };
        AccessDocument { tokens: tokens.iter().map(record).collect(), ..AccessDocument::default() }
    }

    #[test]
    fn token_is_valid_until_it_is_revoked_or_expires() {
        let tokens = TokenCache::default();
        assert!(tokens.caller(None).is_ok(), "no token should be required");
        tokens.set_root("own");
        assert_eq!(tokens.caller(None).err(), Some(AuthenticationFailure::NoToken));
        assert!(tokens.caller(Some(b"own")).is_ok_and(|caller| caller.has(Permission::Admin)));
        tokens.update(
            &document(&[("a", Permission::Read), ("b", Permission::Read)]),
            Timestamp::ZERO,
        );
        let [a, b] = [b"a", b"b"].map(|token| tokens.caller(Some(token)).expect("a caller"));
        assert!(a.has(Permission::Read) && !a.has(Permission::Write));
        tokens.update(
            &document(&[("a", Permission::Read), ("b", Permission::Write)]),
            Timestamp::ZERO,
        );
        assert!(
            !a.is_revoked() && b.is_revoked(),
            "b should be revoked because its permissions changed"
        );
        assert!(tokens.caller(Some(b"b")).is_ok_and(|caller| caller.has(Permission::Write)));
        tokens.update(&document(&[("a", Permission::Read)]), Timestamp::from_micros(10_000_000));
        assert!(a.is_revoked(), "a should have expired");
        assert_eq!(tokens.caller(Some(b"a")).err(), Some(AuthenticationFailure::Unknown));
    }

    #[test]
    fn stale_document_allows_only_metrics() {
        let (tokens, stale) = (
            TokenCache::default(),
            document(&[("a", Permission::Read), ("m", Permission::Metrics)]),
        );
        tokens.set_root("own");
        tokens.update_from_stale(&stale, Timestamp::ZERO);
        assert_eq!(
            (tokens.caller(Some(b"a")).err(), tokens.can_admit()),
            (Some(AuthenticationFailure::Unreadable), false)
        );
        assert!(
            tokens.metrics_caller(b"m", Timestamp::ZERO).is_some()
                && tokens.metrics_caller(b"a", Timestamp::ZERO).is_none()
        );
        assert!(
            tokens.metrics_caller(b"m", Timestamp::from_micros(10_000_000)).is_none(),
            "the token should have expired"
        );
        tokens.update(&document(&[("a", Permission::Read)]), Timestamp::ZERO);
        tokens.update_from_stale(&stale, Timestamp::ZERO);
        assert!(
            tokens.can_admit() && tokens.metrics_caller(b"m", Timestamp::ZERO).is_none(),
            "a stale read should not replace a confirmed document"
        );
    }

    #[test]
    fn store_with_tokens_rejects_all_callers_without_a_root_token() {
        let tokens = TokenCache::default();
        tokens.update(&document(&[("a", Permission::Read)]), Timestamp::ZERO);
        assert_eq!(tokens.caller(Some(b"a")).err(), Some(AuthenticationFailure::NotConfigured));
    }

    #[test]
    fn replacing_the_root_token_revokes_its_caller() {
        let tokens = TokenCache::default();
        tokens.set_root("old");
        let caller = tokens.caller(Some(b"old")).expect("a caller");
        tokens.set_root("old");
        assert!(!caller.is_revoked(), "setting the same root token should not revoke it");
        tokens.set_root("new");
        assert!(
            caller.is_revoked()
                && tokens.caller(Some(b"old")).is_err()
                && tokens.caller(Some(b"new")).is_ok()
        );
    }

    #[test]
    fn unreadable_tokens_are_not_reported_as_unknown() {
        let (open, closed) = (TokenCache::default(), TokenCache::default());
        closed.set_root("own");
        for tokens in [&open, &closed] {
            tokens.record_read_failure();
            assert_eq!(
                (tokens.caller(Some(b"a")).err(), tokens.can_admit()),
                (Some(AuthenticationFailure::Unreadable), tokens.has_root())
            );
            tokens.update(&AccessDocument::default(), Timestamp::ZERO);
            tokens.record_read_failure();
        }
        assert!(open.caller(None).is_ok() && closed.caller(Some(b"own")).is_ok());
        assert_eq!(closed.caller(Some(b"a")).err(), Some(AuthenticationFailure::Unknown));
    }
}
