//! Runs a closure as a transaction, for a client or for the service itself.

use std::sync::Arc;

use kvstore_storage::RejectionReason;
use kvstore_structures::{Caller, Permission, ServiceError, TransactionView, ViewError};
use kvstore_types::{Key, limits::TRANSACTION_KEYS_MAX};

use crate::{Service, Session, TransactionSpec, scheduler::transaction::SchedulingMode};

impl Session<'_> {
    /// Runs a closure as a transaction, retries it after each conflict, and returns when its writes
    /// are durable. If the closure fails, its writes are rolled back. Returns `None` if the retries
    /// are exhausted, in which case nothing was applied.
    ///
    /// # Errors
    /// Fails if the transaction has too many keys or times out, or if the store fails.
    #[inline(always)]
    pub fn transact<T: Send + 'static, E: Send + 'static>(
        &self,
        mut spec: TransactionSpec,
        closure: impl FnMut(&mut TransactionView) -> Result<T, E> + Send + 'static,
    ) -> impl Future<Output = Result<Option<Result<T, E>>, ViewError>> {
        assert!(
            std::ptr::eq(self.caller, &*spec.caller),
            "the transaction must belong to the session's caller"
        );

        let fits = spec.keys.len() <= TRANSACTION_KEYS_MAX;

        // A caller must not be able to lock or prefetch keys that it cannot access.
        spec.keys.retain(|(key, _)| {
            self.caller.may_read(key) || self.caller.check_key(Permission::Write, key).is_ok()
        });

        let mode = if spec.may_block { SchedulingMode::Trial } else { SchedulingMode::Quick };
        // The transaction is submitted before the returned future is polled.
        let submitted = if fits { Some(self.scheduler.run(spec, mode, closure)) } else { None };
        async move {
            let submitted = submitted.ok_or(ViewError::TooManyKeys)?;
            submitted.await
        }
    }
}

impl Service {
    /// Runs the service's own transaction on one key.
    pub(crate) async fn transact_on_key<T: Send + 'static>(
        &self,
        caller: Arc<Caller>,
        key: Key,
        steps: usize,
        closure: impl FnMut(&mut TransactionView) -> Result<T, ViewError> + Send + 'static,
    ) -> Result<T, ServiceError> {
        self.transact_on_keys(caller, [key], steps, closure).await
    }

    /// Like [`Self::transact_on_key`], for a transaction that declares several keys.
    pub(crate) async fn transact_on_keys<T: Send + 'static>(
        &self,
        caller: Arc<Caller>,
        keys: impl IntoIterator<Item = Key>,
        steps: usize,
        closure: impl FnMut(&mut TransactionView) -> Result<T, ViewError> + Send + 'static,
    ) -> Result<T, ServiceError> {
        let spec = TransactionSpec { steps, ..TransactionSpec::new(caller, keys) };
        let Some(result) = self.scheduler.run(spec, SchedulingMode::Trial, closure).await? else {
            return Err(RejectionReason::Contention.into());
        };
        Ok(result?)
    }
}
