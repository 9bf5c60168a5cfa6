//! Create, list and revoke tokens: the access document is replaced as a whole, on the condition that it is the one that was read.

use std::{sync::Arc, time::Duration};

use kvstore_storage::Reason;
use kvstore_types::{Condition, Consistency, Expiry, Item, Key, Mutation, Projection, WriteBatch};
use tokio::{sync::MutexGuard, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    Caller, NewToken, Right, Service, ServiceError, Session, TokenRecord,
    access_document::AccessDocument, limits::TOKENS_MAX, service::Written, tokens::KNOWN_FOR,
};

/// From one look at the document to the next.
const LOOK_INTERVAL: Duration = Duration::from_millis(1_500);
/// The same at a node that is not ready until a look succeeds.
const STARTUP_LOOK_INTERVAL: Duration = Duration::from_millis(200);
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
        self.caller.check(Right::Admin)?;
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
        self.caller.check(Right::Admin)?;
        if !self.known_tokens().has_own() {
            return Err(ServiceError::Tokens(
                "start the server with KVSTORE_TOKEN first: without it everybody has all rights",
            ));
        }
        let mut secret = [0; 32];
        getrandom::fill(&mut secret)
            .map_err(|_| ServiceError::Tokens("the system has no random numbers"))?;
        let secret = format!("kvt_{}", blake3::Hash::from_bytes(secret).to_hex());
        let record = TokenRecord::new(
            token,
            self.now(),
            blake3::hash(secret.as_bytes()).to_hex().to_string(),
        );
        self.change_document(|document| {
            document.tokens.retain(|known| known.is_valid_at(self.now()));
            if document.tokens.iter().any(|known| known.name == record.name) {
                return Err(ServiceError::Tokens(
                    "there is a token with this name; revoke it first, or choose another",
                ));
            }
            if document.tokens.len() >= TOKENS_MAX {
                return Err(ServiceError::Tokens(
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
        self.caller.check(Right::Admin)?;
        let mut was_there = false;
        self.change_document(|document| {
            let before = document.tokens.len();
            document.tokens.retain(|token| token.name != name);
            was_there = document.tokens.len() < before;
            Ok(())
        })
        .await?;
        if was_there {
            tracing::info!(by = self.caller.name(), token = name, "a token was revoked");
        }
        Ok(was_there)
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
            let _turn = self.known_tokens().turn.lock().await;
            if let Written::Applied(_) = self.write(&Arc::new(WriteBatch::one(item, None))).await? {
                self.known_tokens().learn(&document, self.now());
                return Ok(());
            }
        }
        Err(Reason::Contention.into())
    }
}

impl Service {
    /// While the tokens can't be read: a caller for the metrics alone, if this token had that right when they last could.
    #[must_use]
    pub fn scraper(&self, token: &[u8]) -> Option<Arc<Caller>> {
        self.known_tokens().scraper(token, self.now())
    }

    async fn lock_administration(&self) -> Result<MutexGuard<'_, ()>, ServiceError> {
        let locked =
            timeout(ADMINISTRATION_WAIT_MAX, self.known_tokens().administration.lock()).await;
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
            ServiceError::Tokens("the tokens of the store can't be read; see the server's log")
        })?;
        Ok((document, Condition::Revision(entry.header.revision)))
    }

    /// Reads the tokens, or takes note that they can't be read. Tokens from a stale read are good for the metrics alone.
    pub async fn learn_tokens(&self, consistency: Consistency) {
        let _turn = self.known_tokens().turn.lock().await;
        match timeout(KNOWN_FOR - LOOK_INTERVAL, self.read_document(consistency)).await {
            Ok(Ok((document, _))) if consistency == Consistency::Stale => {
                self.known_tokens().learn_stale(&document, self.now())
            }
            Ok(Ok((document, _))) => self.known_tokens().learn(&document, self.now()),
            _ => self.known_tokens().lose_sight(),
        }
    }

    /// Keeps what this node knows of the tokens up to date.
    pub async fn keep_tokens(self, stop: CancellationToken) {
        loop {
            self.learn_tokens(Consistency::Linearizable).await;
            // A node of a cluster may have applied more of its log since the start, or since it was cut off.
            if self.store.capabilities().store_wide_order && !self.known_tokens().is_current() {
                self.learn_tokens(Consistency::Stale).await;
            }
            let interval = if self.known_tokens().is_unconfirmed() {
                STARTUP_LOOK_INTERVAL
            } else {
                LOOK_INTERVAL
            };
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(interval) => {}
            }
        }
    }
}
