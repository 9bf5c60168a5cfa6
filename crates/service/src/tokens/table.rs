//! One immutable version of a node's cached tokens, which is built from the access document.
//!
//! A node that does not know which tokens have been revoked accepts them only for `/metrics`, which
//! matters most during an outage.

use std::{collections::HashMap, sync::Arc, time::Instant};

use blake3::Hash;
use kvstore_structures::{Caller, Permission, PermissionGrant};
use kvstore_types::Timestamp;

use super::{
    access_document::{AccessDocument, TokenRecord},
    failure::AuthenticationFailure,
};

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum TableState {
    /// No read of the document has finished yet. This state counts as having no tokens, but the
    /// server waits for the first read before it accepts requests.
    #[default]
    NotRead,
    /// All reads since startup have failed.
    NeverReadable,
    /// Only stale reads have succeeded since startup, so revocations may be missing.
    Unconfirmed,
    /// The document has been read reliably. `has_tokens` also counts expired tokens.
    Confirmed { valid_until: Instant, has_tokens: bool },
    /// A confirmed table has expired, or a stale read has shown that it is outdated.
    Outdated,
}

#[derive(Debug, Default, Clone)]
pub(super) struct TokenTable {
    pub(super) state: TableState,
    /// The valid tokens, if the table is confirmed.
    pub(super) by_hash: HashMap<[u8; 32], CachedToken>,
    /// Callers with only the `metrics` permission, if the table is unconfirmed or outdated.
    pub(super) metrics_callers: HashMap<[u8; 32], Arc<Caller>>,
}

#[derive(Debug, Clone)]
pub(super) struct CachedToken {
    pub(super) record: TokenRecord,
    pub(super) caller: Arc<Caller>,
}

impl TokenTable {
    /// Creates a confirmed table. A token that is unchanged since `previous` keeps its caller.
    pub(super) fn confirmed(
        document: &AccessDocument,
        now: Timestamp,
        valid_until: Instant,
        previous: &Self,
    ) -> Self {
        let mut by_hash = HashMap::new();
        for record in document.tokens.iter().filter(|record| record.is_valid_at(now)) {
            // No secret can match a malformed hash, so such a token is left out.
            let Ok(hash) = Hash::from_hex(&record.hash) else { continue };

            let caller = match previous.by_hash.get(hash.as_bytes()) {
                Some(cached) if cached.record == *record => Arc::clone(&cached.caller),
                _ => Arc::new(record.caller(record.grants())),
            };
            by_hash.insert(*hash.as_bytes(), CachedToken { record: record.clone(), caller });
        }

        let state = TableState::Confirmed { valid_until, has_tokens: !document.tokens.is_empty() };
        Self { state, by_hash, ..Self::default() }
    }

    /// Creates the table for a node that cannot determine which of `records` have been revoked.
    pub(super) fn metrics_only<'a>(
        state: TableState,
        records: impl Iterator<Item = &'a TokenRecord>,
    ) -> Self {
        let mut metrics_callers = HashMap::new();
        for record in records {
            let has_metrics =
                record.grants().iter().any(|grant| grant.rights.contains(&Permission::Metrics));
            if has_metrics && let Ok(hash) = Hash::from_hex(&record.hash) {
                let grants = vec![PermissionGrant::unscoped(&[Permission::Metrics])];
                metrics_callers.insert(*hash.as_bytes(), Arc::new(record.caller(grants)));
            }
        }

        Self { state, metrics_callers, ..Self::default() }
    }

    pub(super) const fn is_unreadable(&self) -> bool {
        matches!(
            self.state,
            TableState::NeverReadable | TableState::Unconfirmed | TableState::Outdated
        )
    }

    /// Returns whether the store has tokens, or must be assumed to have some.
    pub(super) const fn has_tokens(&self) -> bool {
        match self.state {
            TableState::NotRead | TableState::NeverReadable => false,
            TableState::Confirmed { has_tokens, .. } => has_tokens,
            TableState::Unconfirmed | TableState::Outdated => true,
        }
    }

    /// Returns whether a node without a root token accepts every request.
    pub(super) const fn is_open(&self) -> bool {
        !self.is_unreadable() && !self.has_tokens()
    }

    /// Returns the caller for all requests on a node that has no root token.
    pub(super) fn caller_without_root(&self) -> Result<Arc<Caller>, AuthenticationFailure> {
        if self.is_unreadable() {
            return Err(AuthenticationFailure::Unreadable);
        }
        if self.has_tokens() {
            return Err(AuthenticationFailure::NotConfigured);
        }
        Ok(Arc::clone(Caller::unrestricted()))
    }

    /// Returns the error for a token that is not in the table.
    pub(super) const fn lookup_failure(&self) -> AuthenticationFailure {
        if self.is_unreadable() {
            AuthenticationFailure::Unreadable
        } else {
            AuthenticationFailure::Unknown
        }
    }
}
