//! Creates, lists and revokes tokens. Each change replaces the
//! [access document](crate::tokens::access_document) with a compare-and-swap on its revision.

use std::{sync::Arc, time::Duration};

use kvstore_storage::{RejectionReason, SpaceClass};
use kvstore_structures::{Caller, Permission, ServiceError};
use kvstore_types::{Condition, Consistency, Expiry, Item, Key, Mutation, Projection, WriteBatch};
use tokio::{sync::MutexGuard, time::timeout};

use crate::{
    Service, Session, TokenRecord, TokenSpec, limits::TOKENS_MAX,
    scheduler::writes::BatchWriteOutcome, tokens::access_document::AccessDocument,
};

/// How long a request waits for other requests that list or change tokens.
const ADMINISTRATION_WAIT_MAX: Duration = Duration::from_secs(20);
/// The maximum number of attempts for a change that conflicts with concurrent changes.
const ATTEMPTS_MAX: u32 = 20;

impl Session<'_> {
    /// Returns the caller. No permission is needed to see one's own permissions.
    #[must_use]
    pub const fn caller(&self) -> &Caller {
        self.caller
    }

    /// Returns all tokens, without their secrets.
    ///
    /// # Errors
    /// Fails if the caller is not an administrator or the store fails.
    pub async fn tokens(&self) -> Result<Vec<TokenRecord>, ServiceError> {
        self.caller.check(Permission::Admin)?;
        let _administration = self.lock_administration().await?;
        let (document, _) = self.read_document(Consistency::Linearizable).await?;
        Ok(document.tokens)
    }

    /// Creates a token and returns its record and its secret. The secret is not stored.
    ///
    /// # Errors
    /// Fails if the name is already in use, the server has no root token, or the store fails.
    pub async fn create_token(
        &self,
        token: TokenSpec,
    ) -> Result<(TokenRecord, String), ServiceError> {
        self.caller.check(Permission::Admin)?;
        if !self.token_cache().has_root() {
            return Err(ServiceError::TokenConflict(
                "start the server with KVSTORE_TOKEN first, because without a root token every \
                 client has all permissions",
            ));
        }

        let secret = generate_secret()?;
        let hash = blake3::hash(secret.as_bytes()).to_hex().to_string();
        let record = TokenRecord::new(token, self.now(), hash);

        // An operator may need a token for the workers when the disk is already full.
        self.change_document(SpaceClass::Essential, |document| self.add_token(document, &record))
            .await?;

        let rights: Vec<_> = record.grants().into_iter().flat_map(|grant| grant.rights).collect();
        tracing::info!(by = self.caller.name(), token = record.name, ?rights, "token created");
        Ok((record, secret))
    }

    /// Revokes a token and returns whether it existed.
    ///
    /// # Errors
    /// Fails if the caller is not an administrator or the store fails.
    pub async fn revoke_token(&self, name: &str) -> Result<bool, ServiceError> {
        self.caller.check(Permission::Admin)?;

        let mut existed = false;
        self.change_document(SpaceClass::Removal, |document| {
            let before = document.tokens.len();
            document.tokens.retain(|token| token.name != name);
            existed = document.tokens.len() < before;
            Ok(())
        })
        .await?;

        if existed {
            tracing::info!(by = self.caller.name(), token = name, "token revoked");
        }
        Ok(existed)
    }

    /// Adds a token to the document, after removing the tokens that have expired.
    fn add_token(
        &self,
        document: &mut AccessDocument,
        record: &TokenRecord,
    ) -> Result<(), ServiceError> {
        // A token that only looks expired on a wrong clock stays, unless the new one replaces it.
        let confirmed = self.store.confirmed_time();
        document.tokens.retain(|existing| {
            let has_expired_for_good =
                existing.expires_at().is_some_and(|expiry| confirmed.has_passed(expiry));
            let is_replaced = existing.name == record.name;
            existing.is_valid_at(self.now()) || !(has_expired_for_good || is_replaced)
        });

        if document.tokens.iter().any(|existing| existing.name == record.name) {
            return Err(ServiceError::TokenConflict(
                "a token with this name already exists; revoke it first, or choose a different \
                 name",
            ));
        }
        if document.tokens.len() >= TOKENS_MAX {
            return Err(ServiceError::TokenConflict(
                "the maximum number of tokens has been reached; revoke unused tokens first",
            ));
        }

        document.tokens.push(record.clone());
        Ok(())
    }

    /// Applies `change` to the stored document, and starts again if another node has changed it.
    async fn change_document(
        &self,
        class: SpaceClass,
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
            let batch = Arc::new(WriteBatch::one(item, None));

            // The lock keeps a concurrent reload from overwriting the cache with older tokens.
            let _guard = self.token_cache().update_lock.lock().await;
            if let BatchWriteOutcome::Applied(_) = self.scheduler.write(&batch, class).await? {
                self.token_cache().update(&document, self.now());
                return Ok(());
            }
        }

        Err(RejectionReason::Contention.into())
    }
}

impl Service {
    /// Returns a metrics-only caller if `token` had the metrics permission at the last successful
    /// reload. This is used while the tokens cannot be read.
    #[must_use]
    pub fn metrics_caller(&self, token: &[u8]) -> Option<Arc<Caller>> {
        self.token_cache().metrics_caller(token, self.now())
    }

    async fn lock_administration(&self) -> Result<MutexGuard<'_, ()>, ServiceError> {
        let locked =
            timeout(ADMINISTRATION_WAIT_MAX, self.token_cache().administration_lock.lock()).await;
        locked.map_err(|_| RejectionReason::TooManyRequests.into())
    }

    /// Returns the access document and a condition that requires it to be unchanged.
    pub(super) async fn read_document(
        &self,
        consistency: Consistency,
    ) -> Result<(AccessDocument, Condition), ServiceError> {
        let entry =
            self.store.read(&Key::of_access_document(), Projection::Full, consistency).await?;
        let Some(entry) = entry else { return Ok((AccessDocument::default(), Condition::Absent)) };

        let document = AccessDocument::parse(&entry.value.unwrap_or_default());
        // The health response needs no token, so the details of an error go only to the log.
        let public_result = document.as_ref().map_err(|_| "see the server log");
        kvstore_storage::job_health::record("read the store's tokens", &public_result);
        let document = document.map_err(|reason| {
            tracing::error!(
                reason,
                "cannot read the store's tokens, so this node accepts only KVSTORE_TOKEN"
            );
            ServiceError::TokenConflict("the store's tokens cannot be read; see the server log")
        })?;

        Ok((document, Condition::Revision(entry.header.revision)))
    }
}

fn generate_secret() -> Result<String, ServiceError> {
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(|_| {
        ServiceError::TokenConflict("the system's random number generator is unavailable")
    })?;
    Ok(format!("kvt_{}", blake3::Hash::from_bytes(random).to_hex()))
}
