//! Authenticates tokens against this node's cache of the *access document*, which is the stored
//! list of all tokens. The *root token* comes from `KVSTORE_TOKEN` and is not in that list.
//!
//! Each node reloads the document frequently, so a token that is revoked on one node is rejected by
//! all nodes within [`CACHE_TTL`]. A node that cannot read the document for that long accepts only
//! the root token. The exception is `/metrics`, which matters most during an outage. Tokens that
//! had the metrics permission in the last cached document keep it. A cluster node keeps its cache
//! for longer while a reload waits for an election, because requests wait for it too.
//!
//! A *stale read* returns this node's local data, which may lack revocations. After the first
//! reload, the cached table is in one of these states:
//!
//! | State | Cause | Stored tokens |
//! |---|---|---|
//! | Current | A linearizable read has succeeded recently. | Accepted |
//! | Unreadable | The table has expired, or the first read has failed. | Only for `/metrics` |
//! | Unconfirmed | Only stale reads have succeeded since startup. | Only for `/metrics` |
//!
//! An unconfirmed table also has `is_unreadable` set, and it keeps the node from becoming ready. A
//! readable table without tokens is *open*. An open table does not become unreadable by expiring.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use arc_swap::{ArcSwap, ArcSwapOption};
use blake3::Hash;
use kvstore_types::Timestamp;
use tokio::sync::Mutex;

use crate::{
    Caller, Permission, PermissionGrant,
    access::{
        access_document::{AccessDocument, TokenRecord},
        caller::ROOT_NAME,
    },
};

/// How long the cached access document is trusted after it was read.
pub(crate) const CACHE_TTL: Duration = Duration::from_secs(4);

/// The reason why authentication failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AuthenticationFailure {
    /// A token is required, but the request has none.
    #[error("a token is required")]
    NoToken,
    /// The token is unknown, has been revoked, or has expired.
    #[error("the token is unknown, has been revoked, or has expired")]
    Unknown,
    /// The token cannot be verified because the access document is currently unreadable.
    #[error("the store's tokens cannot be read at the moment")]
    Unreadable,
    /// The store contains tokens, but this node was started without a root token.
    #[error(
        "the store contains tokens, but this node was started without KVSTORE_TOKEN, so it \
         rejects all clients"
    )]
    NotConfigured,
}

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

#[derive(Debug, Clone)]
struct CachedToken {
    record: TokenRecord,
    caller: Arc<Caller>,
}

#[derive(Debug, Default, Clone)]
struct TokenTable {
    by_hash: HashMap<[u8; 32], CachedToken>,
    /// While `is_unreadable` is set, contains metrics-only callers for the tokens that had the
    /// `metrics` permission.
    metrics_callers: HashMap<[u8; 32], Arc<Caller>>,
    /// Whether the store contains any tokens, including expired ones.
    has_tokens: bool,
    /// When the cached document expires. It is `None` before the first read and while
    /// `is_unreadable` is set.
    valid_until: Option<Instant>,
    /// Whether the document currently cannot be read.
    is_unreadable: bool,
    /// Whether only stale reads have succeeded since startup. The local data may be missing
    /// revocations.
    is_unconfirmed: bool,
}

impl TokenTable {
    /// Creates the table for a node that cannot determine which of `records` have been revoked.
    fn outdated<'a>(records: impl Iterator<Item = &'a TokenRecord>) -> Self {
        let mut metrics_callers = HashMap::new();
        for record in records {
            let has_metrics =
                record.grants().iter().any(|grant| grant.rights.contains(&Permission::Metrics));
            if has_metrics && let Ok(hash) = Hash::from_hex(&record.hash) {
                let grants = vec![PermissionGrant::unscoped(&[Permission::Metrics])];
                metrics_callers
                    .insert(*hash.as_bytes(), Arc::new(Caller::from_token(record, grants)));
            }
        }

        Self { metrics_callers, has_tokens: true, is_unreadable: true, ..Self::default() }
    }

    /// Returns whether the store is known to have no tokens.
    const fn is_open(&self) -> bool {
        !self.is_unreadable && !self.has_tokens
    }

    /// Returns the caller for all requests on a node that has no root token.
    fn caller_without_root(&self) -> Result<Arc<Caller>, AuthenticationFailure> {
        if self.is_unreadable {
            return Err(AuthenticationFailure::Unreadable);
        }
        if self.has_tokens {
            return Err(AuthenticationFailure::NotConfigured);
        }
        Ok(Arc::clone(Caller::unrestricted()))
    }

    /// Returns the error for a token that is not in the table.
    const fn lookup_failure(&self) -> AuthenticationFailure {
        if self.is_unreadable {
            AuthenticationFailure::Unreadable
        } else {
            AuthenticationFailure::Unknown
        }
    }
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
        !table.is_unconfirmed && (self.has_root() || !table.is_unreadable)
    }

    /// Returns whether only stale reads of the document have succeeded since startup.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.table.load().is_unconfirmed
    }

    /// Returns whether the cached document is still valid.
    pub(crate) fn is_current(&self) -> bool {
        self.table.load().valid_until.is_some_and(|at| Instant::now() <= at)
    }

    /// Returns whether the store contains any tokens.
    #[must_use]
    pub fn has_tokens(&self) -> bool {
        self.table.load().has_tokens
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
        let caller = self.table.load().metrics_callers.get(blake3::hash(token).as_bytes()).cloned();
        caller.filter(|caller| {
            self.has_root() && caller.expires_at().is_none_or(|expiry| expiry > now)
        })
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

    /// Updates the cache from the document. Callers whose tokens were removed or changed are
    /// revoked. The loop repeats only if another thread has replaced the table in the meantime.
    pub(crate) fn update(&self, document: &AccessDocument, now: Timestamp) {
        loop {
            let is_updated = self.try_update(&self.table.load_full(), document, now);
            if is_updated {
                return;
            }
        }
    }

    /// Returns `false` without any change if another thread has replaced the table `before`.
    fn try_update(
        &self,
        before: &Arc<TokenTable>,
        document: &AccessDocument,
        now: Timestamp,
    ) -> bool {
        let mut table = TokenTable {
            has_tokens: !document.tokens.is_empty(),
            valid_until: Some(Instant::now() + CACHE_TTL),
            ..TokenTable::default()
        };

        for record in document.tokens.iter().filter(|record| record.is_valid_at(now)) {
            // No secret can match a malformed hash, so such a token is left out.
            let Ok(hash) = Hash::from_hex(&record.hash) else { continue };

            // An unchanged token keeps its caller, which `replace` would otherwise revoke.
            let caller = match before.by_hash.get(hash.as_bytes()) {
                Some(cached) if cached.record == *record => Arc::clone(&cached.caller),
                _ => Arc::new(Caller::from_token(record, record.grants())),
            };
            table.by_hash.insert(*hash.as_bytes(), CachedToken { record: record.clone(), caller });
        }

        self.replace(before, table)
    }

    /// Updates the cache from a stale read of the document. Because it may be outdated, its tokens
    /// may only read the metrics.
    pub(crate) fn update_from_stale(&self, document: &AccessDocument, now: Timestamp) {
        let before = self.table.load_full();
        // Only the initial table and the table after a failed first read have neither an expiry
        // nor tokens, so this tests whether no read has succeeded yet.
        let is_first_read = before.valid_until.is_none() && !before.has_tokens;

        // Only a node without a root token trusts an empty document. A node with a root token may
        // be about to receive the tokens from the cluster that it joins.
        if is_first_read && document.tokens.is_empty() && !self.has_root() {
            self.update(document, now);
            return;
        }

        // A table from a linearizable read that is still readable is *confirmed*, and is better
        // than a stale document. The exception is a confirmed table without tokens, which would
        // keep the store open to everyone although the document now has tokens.
        let has_confirmed_table = !is_first_read && !before.is_unreadable;
        let has_gained_tokens = !before.has_tokens && !document.tokens.is_empty();
        if !has_confirmed_table || has_gained_tokens {
            let is_unconfirmed = is_first_read || before.is_unconfirmed;
            let outdated = TokenTable::outdated(document.tokens.iter());
            self.replace(&before, TokenTable { is_unconfirmed, ..outdated });
        }
    }

    /// Keeps a cache that has not expired valid for at least `duration`.
    pub(crate) fn keep_for(&self, duration: Duration) {
        let table = self.table.load_full();
        let now = Instant::now();
        let new_expiry = now + duration;

        let expires_earlier =
            table.valid_until.is_some_and(|expiry| (now..new_expiry).contains(&expiry));
        if expires_earlier {
            self.replace(&table, TokenTable { valid_until: Some(new_expiry), ..(*table).clone() });
        }
    }

    /// Records that the document could not be read. A recently cached document remains valid.
    pub(crate) fn record_read_failure(&self) {
        let table = self.table.load_full();
        // Only the initial table has no expiry without being unreadable.
        let is_first_read = table.valid_until.is_none() && !table.is_unreadable;
        if is_first_read {
            self.replace(&table, TokenTable { is_unreadable: true, ..TokenTable::default() });
        }
        self.invalidate_if_expired();
    }

    /// Invalidates the cache if it has expired. Every lookup calls this, because a
    /// process that was suspended may serve requests before its next reload.
    fn invalidate_if_expired(&self) {
        let table = self.table.load();
        // A store without tokens is open to everyone, and it stays open while it cannot be read.
        if !table.has_tokens {
            return;
        }
        let has_expired = table.valid_until.is_some_and(|expiry| Instant::now() > expiry);
        if !has_expired {
            return;
        }

        let outdated = TokenTable::outdated(table.by_hash.values().map(|token| &token.record));
        let is_replaced = self.replace(&table, outdated);
        if is_replaced {
            tracing::warn!(
                "cannot read the store's tokens; until this is resolved, this node accepts \
                 KVSTORE_TOKEN for all requests and other tokens only for /metrics"
            );
        }
    }

    /// Replaces the table if it is still `before`, and returns whether it did. The callers that the
    /// new table lacks are revoked.
    fn replace(&self, before: &Arc<TokenTable>, table: TokenTable) -> bool {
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
    use crate::TokenSpec;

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
