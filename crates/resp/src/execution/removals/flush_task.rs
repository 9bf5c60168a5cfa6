//! Runs `FLUSHDB` and `FLUSHALL` outside a transaction. A flush of many keys takes longer than
//! clients wait, so it has its own task and session, and finishes even if its client leaves.
//!
//! Keys are deleted in unconditional batches, so keys that expire concurrently cause no conflicts.

use std::{sync::Arc, time::Duration};

use kvstore_service::{Caller, DeletedRange, DeletionAudit, ResourceDemand, Session};
use kvstore_types::{KeyRange, Projection, RangeQuery, limits::BATCH_ITEMS_MAX};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use crate::{
    commands::flushed_databases,
    data::listing::KeyListing,
    error::CommandError,
    handler::{call::CommandCall, command::CommandResult, properties::CommandFlag},
    limits::FLUSH_RETRY_TIME_MAX,
    node::{
        client::ClientSettings,
        flushes::{FlushPass, FlushTarget},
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
    client: &ClientSettings,
    call: &CommandCall,
) -> CommandResult {
    let is_all = call.spec.has(CommandFlag::AllDatabases);
    let databases = flushed_databases(is_all, &call.arguments, client.database, node.settings)?;
    let range = KeyRange::prefix(if is_all { "" } else { client.database.prefix() });
    let audit = DeletionAudit::new(caller, client.peer, call.spec.name, Some(&range))
        .in_database((!is_all).then_some(client.database.number()));

    let result = watch::Sender::default();
    let pass = FlushPass { caller: Arc::clone(caller), databases, audit, result };
    let (mut result, first_pass) = node.flushes.submit(pass);
    if let Some(pass) = first_pass {
        let target = pass.target();
        tokio::spawn(FlushTask { node: Arc::clone(node), target, pass: Some(pass) }.run());
    }

    let ended = result.wait_for(Option::is_some).await.map_err(|_| INTERRUPTED)?;
    ended.clone().unwrap_or(Err(INTERRUPTED)).map(|()| Reply::OK)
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
        // The command itself has already passed the rate limit and the overload checks.
        let metered_commands = 0;
        let (session, _) =
            self.node.service.enter_run(caller, metered_commands, ResourceDemand::Control)?;

        for database in databases {
            let mut listing = KeyListing::for_flush(caller, *database)?;
            while let Some(query) = listing.query(BATCH_ITEMS_MAX, Projection::Header) {
                let page = self.delete_page(&session, &listing, &query).await?;
                self.deleted += page.deleted;
                listing.advance(page.next)?;
            }
        }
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
        let give_up_at = Instant::now() + FLUSH_RETRY_TIME_MAX;
        loop {
            let deleting =
                session.delete_listed(query, |key| listing.includes(key), &self.pass.audit);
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

    fn report(&self, result: Result<(), CommandError>) {
        match &result {
            Ok(()) => {
                if self.deleted == 0 {
                    self.pass.audit.log_without_keys();
                }
                // The change feed reports each deleted key too, but clients expect this message.
                self.node.tracker.table.lock().invalidate_everything();
                self.node.keyspace.forget_if_emptied(&self.pass.caller, self.deleted);
            }
            Err(_) if self.can_simply_fail() => {}
            Err(error) => log_unfinished(self.pass, &error.clone().into_text()),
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
