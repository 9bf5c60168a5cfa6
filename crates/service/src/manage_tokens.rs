//! Create, list and revoke tokens: the access document is replaced as a whole, on the condition that it is the one that was read.

use std::{sync::Arc, time::Duration};

use kvstore_storage::Reason;
use kvstore_types::{Condition, Consistency, Expiry, Item, Key, Mutation, Projection, WriteBatch};
use tokio::{sync::MutexGuard, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    Caller, NewToken, Permission, Service, ServiceError, Session, TokenRecord,
    access_document::AccessDocument, limits::TOKENS_MAX, service::BatchWriteOutcome,
    tokens::CACHE_TTL,
};

/// From one look at the document to the next.
const RELOAD_INTERVAL: Duration = Duration::from_millis(1_500);
/// The same at a node that is not ready until a look succeeds.
const STARTUP_RELOAD_INTERVAL: Duration = Duration::from_millis(200);
/// How long a request waits for others that list or change tokens.
const ADMINISTRATION_WAIT_MAX: Duration = Duration::from_secs(20);
/// How often a change is tried that others come before.
const ATTEMPTS_MAX: u32 = 20;

impl Session<'_> {
    /// The caller, which needs no right to see its own.
    #[must_use]
    pub const fn access(&self) -> &Caller {
        self.caller
    }

    /// All tokens, without what their bearers send.
    ///
    /// # Errors
    /// The caller may not know them, or the store failed.
    pub async fn tokens(&self) -> Result<Vec<TokenRecord>, ServiceError> {
        self.caller.check(Permission::Admin)?;
        let _administration = self.lock_administration().await?;
        Ok(self.read_document(Consistency::Linearizable).await?.0.tokens)
    }

    /// Makes a token. What is returned beside its record is what its bearer sends: it is not kept.
    ///
    /// # Errors
    /// The name is taken, the server has no token of its own, or the store failed.
    pub async fn create_token(
        &self,
        token: NewToken,
    ) -> Result<(TokenRecord, String), ServiceError> {
        self.caller.check(Permission::Admin)?;
        if !self.token_cache().has_root() {
            return Err(ServiceError::TokenConflict(
                "start the server with KVSTORE_TOKEN first: without it everybody has all rights",
            ));
        }
        let mut secret = [0; 32];
        getrandom::fill(&mut secret)
            .map_err(|_| ServiceError::TokenConflict("the system has no random numbers"))?;
        let secret = format!("kvt_{}", blake3::Hash::from_bytes(secret).to_hex());
        let record = TokenRecord::new(
            token,
            self.now(),
            blake3::hash(secret.as_bytes()).to_hex().to_string(),
        );
        self.change_document(|document| {
            document.tokens.retain(|existing| existing.is_valid_at(self.now()));
            if document.tokens.iter().any(|existing| existing.name == record.name) {
                return Err(ServiceError::TokenConflict(
                    "there is a token with this name; revoke it first, or choose another",
                ));
            }
            if document.tokens.len() >= TOKENS_MAX {
                return Err(ServiceError::TokenConflict(
                    "there are as many tokens as can be; revoke some",
                ));
            }
            document.tokens.push(record.clone());
            Ok(())
        })
        .await?;
        let rights: Vec<_> = record.grants().into_iter().flat_map(|grant| grant.rights).collect();
        tracing::info!(by = self.caller.name(), token = record.name, ?rights, "a token was made");
        Ok((record, secret))
    }

    /// Revokes a token. Says whether there was one.
    ///
    /// # Errors
    /// The caller may not, or the store failed.
    pub async fn revoke_token(&self, name: &str) -> Result<bool, ServiceError> {
        self.caller.check(Permission::Admin)?;
        let mut existed = false;
        self.change_document(|document| {
            let before = document.tokens.len();
            document.tokens.retain(|token| token.name != name);
            existed = document.tokens.len() < before;
            Ok(())
        })
        .await?;
        if existed {
            tracing::info!(by = self.caller.name(), token = name, "a token was revoked");
        }
        Ok(existed)
    }

    async fn change_document(
        &self,
        mut change: impl FnMut(&mut AccessDocument) -> Result<(), ServiceError>,
    ) -> Result<(), ServiceError> {
        let _administration = self.lock_administration().await?;
        for _ in 0..ATTEMPTS_MAX {
            let (before, condition) = self.read_document(Consistency::Linearizable).await?;
            let mut document = before.clone();
            change(&mut document)?;
            if document == before {
                return Ok(());
            }
            let mutation = Mutation::put(document.to_bytes().into(), Expiry::default());
            let item =
                Item { key: Key::of_access_document(), mutation, condition: Some(condition) };
            let _guard = self.token_cache().update_lock.lock().await;
            if let BatchWriteOutcome::Applied(_) =
                self.write(&Arc::new(WriteBatch::one(item, None))).await?
            {
                self.token_cache().update(&document, self.now());
                return Ok(());
            }
        }
        Err(Reason::Contention.into())
    }
}

impl Service {
    /// While the tokens can't be read: a caller for the metrics alone, if this token had that right when they last could.
    #[must_use]
    pub fn metrics_caller(&self, token: &[u8]) -> Option<Arc<Caller>> {
        self.token_cache().metrics_caller(token, self.now())
    }

    async fn lock_administration(&self) -> Result<MutexGuard<'_, ()>, ServiceError> {
        let locked =
            timeout(ADMINISTRATION_WAIT_MAX, self.token_cache().administration.lock()).await;
        locked.map_err(|_| Reason::TooManyRequests.into())
    }

    /// The document, and the condition that it still is.
    async fn read_document(
        &self,
        consistency: Consistency,
    ) -> Result<(AccessDocument, Condition), ServiceError> {
        let entry =
            self.store.read(&Key::of_access_document(), Projection::Full, consistency).await?;
        let Some(entry) = entry else { return Ok((AccessDocument::default(), Condition::Absent)) };
        let document = AccessDocument::parse(&entry.value.unwrap_or_default());
        let document = document.map_err(|reason| {
            tracing::error!(
                reason,
                "the tokens of the store can't be read: this node takes KVSTORE_TOKEN alone"
            );
            ServiceError::TokenConflict(
                "the tokens of the store can't be read; see the server's log",
            )
        })?;
        Ok((document, Condition::Revision(entry.header.revision)))
    }

    /// Reads the tokens, or takes note that they can't be read. Tokens from a stale read are good for the metrics alone.
    pub async fn reload_tokens(&self, consistency: Consistency) {
        let _guard = self.token_cache().update_lock.lock().await;
        match timeout(CACHE_TTL - RELOAD_INTERVAL, self.read_document(consistency)).await {
            Ok(Ok((document, _))) if consistency == Consistency::Stale => {
                self.token_cache().update_from_stale(&document, self.now())
            }
            Ok(Ok((document, _))) => self.token_cache().update(&document, self.now()),
            _ => self.token_cache().record_read_failure(),
        }
    }

    /// Keeps what this node knows of the tokens up to date.
    pub async fn run_token_reloader(self, stop: CancellationToken) {
        loop {
            self.reload_tokens(Consistency::Linearizable).await;
            // A node of a cluster may have applied more of its log since the start, or since it was cut off.
            if self.store.capabilities().store_wide_order && !self.token_cache().is_current() {
                self.reload_tokens(Consistency::Stale).await;
            }
            let interval = if self.token_cache().is_unconfirmed() {
                STARTUP_RELOAD_INTERVAL
            } else {
                RELOAD_INTERVAL
            };
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(interval) => {}
            }
        }
    }
}
