//! Runs a transaction on this node, for a client or for a follower. The service locks the keys,
//! makes attempts (`attempt.rs`) until one does not conflict, and commits it.

use std::sync::Arc;

use kvstore_service::{
    Caller, Session, TransactionSpec, TransactionView, ViewError, deliberate_bug,
};

use crate::{
    execution::{
        attempt::{AttemptResult, SuccessfulAttempt},
        fallback::{
            Obstacle,
            TransactionOutcome::{self, Failed, NotApplied},
        },
        operation::Operation,
        transaction_plan::TransactionPlan,
    },
    node::{client::ClientSettings, state::RespNode},
};

impl RespNode {
    /// Runs a transaction and applies its changes to the client's settings.
    pub(super) async fn transact(
        self: &Arc<Self>,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        client: &mut Arc<ClientSettings>,
        plan: TransactionPlan,
    ) -> TransactionOutcome {
        let transaction = plan.spec(caller, client.database);
        let is_pipeline = transaction.is_pipeline;
        let replies_early = deliberate_bug::is_enabled("read-before-sync")
            && !plan.operations.iter().all(Operation::may_write);

        let node = Arc::clone(self);
        let original_client = Arc::clone(client);
        let attempt = move |view: &mut TransactionView| plan.attempt(&node, &original_client, view);
        let result = if replies_early {
            Box::pin(self.transact_with_early_reply(session, transaction, attempt)).await
        } else {
            session.transact(&self.transactions, transaction, attempt).await
        };

        let last_attempt = match result {
            Ok(Some(last_attempt)) => last_attempt,
            Ok(None) => return NotApplied(Obstacle::Conflict),
            Err(error) => Err(error.into()),
        };
        match last_attempt {
            // Until `_counted` is dropped, the subscribers that `PUBLISH` counted as receivers
            // cannot finish unsubscribing. The transaction's messages are in the log by now.
            Ok(SuccessfulAttempt {
                outcome,
                client: new_client,
                counted: _counted,
                has_flushed,
            }) => {
                if has_flushed {
                    self.tracker.table.lock().invalidate_everything();
                }
                *client = new_client;
                outcome
            }
            Err(Failed(error)) if is_pipeline && error.is_too_large_to_read() => {
                NotApplied(Obstacle::LargeValues)
            }
            Err(outcome) => outcome,
        }
    }

    /// Returns the first successful attempt without waiting for its commit. This is the deliberate
    /// bug `read-before-sync`, which tests enable to prove that they detect it.
    async fn transact_with_early_reply(
        &self,
        session: &Session<'_>,
        transaction: TransactionSpec,
        attempt: impl Fn(&mut TransactionView) -> AttemptResult + Send + 'static,
    ) -> Result<Option<AttemptResult>, ViewError> {
        let (sender, mut early) = tokio::sync::mpsc::unbounded_channel();
        let attempt =
            move |view: &mut TransactionView| attempt(view).map(|done| sender.send(done).is_ok());

        tokio::select! {
            biased;
            Some(done) = early.recv() => Ok(Some(Ok(done))),
            done = session.transact(&self.transactions, transaction, attempt) => {
                // The channel has a result if the last attempt succeeded.
                let Some(last_attempt) = done? else { return Ok(None) };
                Ok(last_attempt.map(|_| early.try_recv().ok()).transpose())
            }
        }
    }
}
