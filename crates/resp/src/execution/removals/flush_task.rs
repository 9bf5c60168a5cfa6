//! Runs `FLUSHDB` and `FLUSHALL` outside blocks and scripts. A flush of many keys takes longer than
//! clients wait, so it has its own task and session, and finishes even if its client leaves.
//!
//! A flush first tries one transaction. If it has too many keys for that, or other writes keep
//! overtaking it, it becomes a [pass](crate::node::flushes) that deletes one page at a time.

use std::{sync::Arc, time::Duration};

use kvstore_service::{Caller, DeletedRange, DeletionAudit, ResourceDemand, Session};
use kvstore_types::{Key, Projection, RangeQuery, limits::BATCH_ITEMS_MAX};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use crate::{
    commands::{Protection, flush_audit, flushed_databases},
    data::{databases::DatabaseNumber, listing::KeyListing},
    error::CommandError,
    execution::{
        RunContext, fallback::TransactionOutcome, operation::Operations,
        transaction::TransactionPlan,
    },
    handler::{call::CommandCall, command::CommandResult, properties::CommandFlag},
    limits::{FLUSH_RETRIES_MAX, FLUSH_RETRY_TIME_MAX, SCAN_KEYS_MIN},
    node::{
        client::ClientSettings,
        flushes::{FlushPass, FlushTarget, PassResult},
        state::RespNode,
    },
    protocol::reply::Reply,
};

const RETRY_PAUSE: Duration = Duration::from_millis(500);
const INTERRUPTED: CommandError =
    CommandError::text("UNKNOWN the flush was interrupted, so some keys may remain");

/// Starts a flush and waits for it. Dropping the future only ends the wait.
pub(super) async fn flush(
    node: &Arc<RespNode>,
    caller: &Arc<Caller>,
    client: &Arc<ClientSettings>,
    call: &CommandCall,
) -> CommandResult {
    let flush = Flush {
        node: Arc::clone(node),
        caller: Arc::clone(caller),
        client: Arc::clone(client),
        call: call.clone(),
    };
    let begun = tokio::spawn(flush.begin()).await.map_err(|_| INTERRUPTED)?;
    let Some(mut result) = begun? else { return Ok(Reply::OK) };

    let ended = result.wait_for(Option::is_some).await.map_err(|_| INTERRUPTED)?;
    ended.clone().unwrap_or(Err(INTERRUPTED)).map(|()| Reply::OK)
}

struct Flush {
    node: Arc<RespNode>,
    caller: Arc<Caller>,
    client: Arc<ClientSettings>,
    call: CommandCall,
}

impl Flush {
    /// Returns the result of the pass that continues the flush, or `None` if it is complete.
    async fn begin(self) -> Result<Option<watch::Receiver<PassResult>>, CommandError> {
        let Self { node, caller, client, call } = &self;
        let is_all = call.spec.has(CommandFlag::AllDatabases);
        let mut databases = flushed_databases(is_all, &call.arguments, client.database)?;
        let audit = flush_audit(is_all, caller, client);

        let session = enter(node, caller)?;
        let start = session.start_flush().await?;
        if let Some(deleted) = self.try_one_transaction(&session).await? {
            finish(node, caller, &audit, deleted);
            record_emptied(&session, &databases, deleted).await;
            return Ok(None);
        }

        // The transaction may have ended before it has looked at a protected database.
        if let Some(first) = databases.first()
            && let protection = Protection::of(*first, node.settings, client)
            && protection != Protection::None
            && let Some(refusal) = protection.refusal(session.key_writers().await?)
        {
            if has_keys(&session, caller, *first).await? {
                return Err(refusal);
            }
            databases.remove(0);
        }

        let result = watch::Sender::default();
        let pass = FlushPass { caller: Arc::clone(caller), databases, start, audit, result };
        let (result, first_pass) = node.flushes.submit(pass);
        tracing::info!(
            by = caller.name(),
            "a flush does not fit one transaction, so it takes steps"
        );
        if let Some(pass) = first_pass {
            let target = pass.target();
            tokio::spawn(FlushTask { node: Arc::clone(node), target, pass: Some(pass) }.run());
        }
        Ok(Some(result))
    }

    /// Returns the number of deleted keys, or `None` if the flush needs several steps.
    async fn try_one_transaction(
        &self,
        session: &Session<'_>,
    ) -> Result<Option<usize>, CommandError> {
        let context = RunContext { node: &self.node, session, caller: &self.caller };
        let plan = TransactionPlan::new(Operations::one(self.call.clone()), FLUSH_RETRIES_MAX);

        let result = match plan.execute(context, &mut Arc::clone(&self.client)).await {
            TransactionOutcome::Committed(mut done)
            | TransactionOutcome::PartlyRemoved(mut done, _) => {
                done.results.pop().unwrap_or(Err(INTERRUPTED))
            }
            TransactionOutcome::NotApplied(_) => return Ok(None),
            TransactionOutcome::Failed(error) => Err(error),
        };

        match result {
            Ok(Reply::Integer(deleted)) => Ok(Some(deleted as usize)),
            Ok(_) => Err(INTERRUPTED),
            Err(error) if error.is_resource_exhaustion() => Ok(None),
            Err(error) => Err(error),
        }
    }
}

async fn has_keys(
    session: &Session<'_>,
    caller: &Caller,
    database: DatabaseNumber,
) -> Result<bool, CommandError> {
    let mut listing = KeyListing::for_flush(caller, database)?;
    while let Some(query) = listing.query(SCAN_KEYS_MIN, Projection::Header) {
        let page = session.list_flushed_keys(&query).await?;
        if page.value.entries.iter().any(|entry| listing.includes(&entry.key)) {
            return Ok(true);
        }
        listing.advance(page.value.next)?;
    }
    Ok(false)
}

/// Ends the protection of a database 0 whose keys had an unknown origin. A flush that has deleted
/// nothing writes nothing, so that a new store still accepts an import with metadata.
async fn record_emptied(session: &Session<'_>, databases: &[DatabaseNumber], deleted: usize) {
    if deleted > 0 && databases.contains(&DatabaseNumber::default()) {
        // The flush has succeeded. After an error here, the next one may be refused, and says why.
        let _ = session.record_flush_of_database_0().await;
    }
}

/// Returns a session for a command that has already passed the rate limit and the overload checks.
fn enter<'a>(node: &'a RespNode, caller: &'a Caller) -> Result<Session<'a>, CommandError> {
    let metered_commands = 0;
    let (session, _) = node.service.enter_run(caller, metered_commands, ResourceDemand::Control)?;
    Ok(session)
}

fn finish(node: &RespNode, caller: &Caller, audit: &DeletionAudit, deleted: usize) {
    if deleted == 0 {
        audit.log_without_keys();
    }
    // The change feed reports each deleted key too, but clients expect this message.
    node.tracker.table.lock().invalidate_everything();
    node.keyspace.forget_if_emptied(caller, deleted);
}

/// Runs the passes of one target until none is waiting.
struct FlushTask {
    node: Arc<RespNode>,
    target: FlushTarget,
    /// The running pass, or `None` at the end.
    pass: Option<FlushPass>,
}

impl FlushTask {
    async fn run(mut self) {
        while let Some(pass) = &self.pass {
            let mut run = PassRun { node: &self.node, pass, deleted: 0 };
            let result = run.delete_all().await;
            run.report(result);

            self.pass = self.node.flushes.next_pass(&self.target);
        }
    }
}

impl Drop for FlushTask {
    /// A pass is still running if the server has stopped, or if the task has panicked.
    fn drop(&mut self) {
        if let Some(pass) = &self.pass {
            log_unfinished(pass, "the server is stopping");
            self.node.flushes.abandon(&self.target);
        }
    }
}

struct PassRun<'a> {
    node: &'a RespNode,
    pass: &'a FlushPass,
    deleted: usize,
}

impl PassRun<'_> {
    async fn delete_all(&mut self) -> Result<(), CommandError> {
        let FlushPass { caller, databases, .. } = self.pass;
        let session = enter(self.node, caller)?;

        for database in databases {
            let mut listing = KeyListing::for_flush(caller, *database)?;
            while let Some(query) = listing.query(BATCH_ITEMS_MAX, Projection::Header) {
                let page = self.delete_page(&session, &listing, &query).await?;
                self.deleted += page.deleted;
                listing.advance(page.next)?;
            }
        }

        record_emptied(&session, databases, self.deleted).await;
        Ok(())
    }

    /// Deletes the keys of one page. This outlasts a temporary failure, such as an election, unless
    /// the flush has had no effect yet and a client is waiting for the error.
    async fn delete_page(
        &self,
        session: &Session<'_>,
        listing: &KeyListing,
        query: &RangeQuery,
    ) -> Result<DeletedRange, CommandError> {
        let FlushPass { caller, start, audit, .. } = self.pass;
        let give_up_at = Instant::now() + FLUSH_RETRY_TIME_MAX;
        loop {
            let includes = |key: &Key| listing.includes(key);
            let deleting = session.flush_page(caller, query, includes, *start, audit);
            let error: CommandError = match deleting.await {
                Ok(page) => return Ok(page),
                Err(error) => error.into(),
            };

            let is_temporary = error.is_retryable() || error.is_outcome_unknown();
            let has_time = Instant::now() < give_up_at && !session.stopping().is_cancelled();
            if !is_temporary || !has_time || self.can_simply_fail() {
                return Err(error);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    fn can_simply_fail(&self) -> bool {
        self.deleted == 0 && !self.pass.result.is_closed()
    }

    fn report(&self, mut result: Result<(), CommandError>) {
        match &result {
            Ok(()) => finish(self.node, &self.pass.caller, &self.pass.audit, self.deleted),
            Err(_) if self.can_simply_fail() => {}
            Err(error) => {
                let reason = error.clone().into_text();
                log_unfinished(self.pass, &reason);
                // Any other code would claim that nothing was applied.
                result =
                    Err(format!("UNKNOWN only some of the keys were deleted: {reason}").into());
            }
        }
        self.pass.result.send_replace(Some(result));
    }
}

fn log_unfinished(pass: &FlushPass, reason: &str) {
    let database = if let [only] = &*pass.databases { Some(only.number()) } else { None };
    tracing::warn!(
        by = pass.caller.name(),
        database,
        reason,
        "a flush did not finish, so some of its keys remain; repeat it"
    );
}
