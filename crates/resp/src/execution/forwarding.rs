//! Chooses the node that runs a transaction, and runs the transactions of other nodes.
//!
//! A follower hands its write transactions to the leader. There they wait for the same key locks as
//! the leader's own clients and share their commits. A transaction that ran on the follower would
//! nearly always conflict if other nodes write its keys frequently.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use kvstore_service::{
    Caller, ForwardTopic, ForwardedRequest, RejectionReason, ResourceDemand, Session,
};
use kvstore_types::limits::ITEM_OVERHEAD_BYTES;
use tokio_util::sync::CancellationToken;

use crate::{
    commands::COMMAND_TABLE,
    connection::state::RespConnection,
    error::CommandError,
    execution::{
        forwarding_codec::{ForwardedPlan, LeaderResponse, encode_plan},
        transaction::{CommandResults, TransactionPlan},
    },
    handler::command::{CommandCall, CommandKind},
    limits::{RETRIES_BEFORE_FALLBACK, SCRIPT_BYTES_MAX},
    lua::sha1_hex,
    node::{
        client::ClientSettings,
        state::{CompiledScript, RespNode},
    },
};

type TransactionResult = Result<Option<CommandResults>, CommandError>;

/// The node on which a follower runs a transaction. If its commands have different placements, the
/// variant that is declared last takes precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Placement {
    Leader,
    /// On this node, and on the leader only after a conflict.
    LocalFirst,
    /// On this node, because the command depends on this node's state.
    Local,
}

impl RespConnection<'_> {
    /// Runs a transaction on the appropriate node. Returns `None` if every attempt conflicts.
    pub(crate) async fn transact(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        plan: TransactionPlan,
    ) -> TransactionResult {
        if session.is_follower()
            && let Some(result) = Box::pin(self.transact_as_follower(session, caller, &plan)).await
        {
            return result;
        }
        self.node.transact(session, (caller, &mut self.client), plan).await
    }

    /// Returns `None` if nothing was applied and the transaction must run on this node.
    async fn transact_as_follower(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        plan: &TransactionPlan,
    ) -> Option<TransactionResult> {
        let may_write = plan
            .calls
            .iter()
            .any(|call| call.spec.writes() || call.spec.kind == CommandKind::Script);
        let least = if may_write { Placement::Leader } else { Placement::LocalFirst };
        match plan.calls.iter().map(|call| self.node.placement(call)).fold(least, Placement::max) {
            Placement::Local => return None,
            Placement::LocalFirst => {
                let plan = TransactionPlan { retries: RETRIES_BEFORE_FALLBACK, ..plan.clone() };
                match self.node.transact(session, (caller, &mut self.client), plan).await {
                    Ok(None) => {}
                    result => return Some(result),
                }
            }
            Placement::Leader => {}
        }
        let mut response = self.ask_leader(session, caller, plan).await;
        if matches!(response, Ok(Some(LeaderResponse::ScriptMissing))) {
            let calls = plan.calls.iter().map(|call| self.node.with_source(call));
            let plan = TransactionPlan { calls: calls.collect::<Option<_>>()?, ..plan.clone() };
            response = self.ask_leader(session, caller, &plan).await;
        }
        match response {
            Ok(Some(LeaderResponse::Finished(result))) => Some(result),
            Err(error) if may_write => Some(Err(error)),
            _ => None,
        }
    }

    async fn ask_leader(
        &self,
        session: &Session<'_>,
        caller: &Caller,
        plan: &TransactionPlan,
    ) -> Result<Option<LeaderResponse>, CommandError> {
        let request = encode_plan(caller, self.client.database, plan);
        let Some(body) = session.forward(ForwardTopic::RedisCommands, request).await? else {
            return Ok(None);
        };
        let mut response = LeaderResponse::decode(&body).map_err(|error| {
            kvstore_service::ServiceError::from(RejectionReason::Unspecified.outcome_unknown(error))
        })?;
        if let LeaderResponse::Finished(Ok(Some(results))) = &mut response {
            // The transaction has been applied, so its replies are sent even if the memory budget
            // is exhausted.
            let _ = results.meter.add(&self.node.reply_budget, body.len());
        }
        Ok(Some(response))
    }
}

impl RespNode {
    /// Runs the transactions of followers until `shutdown` is canceled.
    pub(crate) async fn serve_followers(self: Arc<Self>, shutdown: CancellationToken) {
        let Some(mut requests) = self.service.forwarded_requests(ForwardTopic::RedisCommands)
        else {
            return;
        };
        while let Some(Some(request)) = shutdown.run_until_cancelled(requests.recv()).await {
            let (node, ForwardedRequest { body, response, .. }) = (Arc::clone(&self), request);
            tokio::spawn(async move {
                let _ = response.send(node.respond(&body).await.map(LeaderResponse::encode));
            });
        }
        requests.close();
        while let Some(request) = requests.recv().await {
            let _ = request.response.send(None);
        }
    }

    /// Returns `None` for a request that this version does not understand.
    async fn respond(self: &Arc<Self>, body: &Bytes) -> Option<LeaderResponse> {
        let ForwardedPlan { caller, database, plan } = ForwardedPlan::decode(body).ok()?;
        let needs_script = |call: &&CommandCall| call.spec.name.starts_with("evalsha");
        if plan.calls.iter().filter(needs_script).any(|call| self.script_of(call).is_none()) {
            return Some(LeaderResponse::ScriptMissing);
        }
        let keys: usize =
            plan.calls.iter().map(|call| call.spec.keys_max(call.arguments.len())).sum();
        let demand = ResourceDemand::Entries { bytes: (keys * ITEM_OVERHEAD_BYTES) as u64 };
        let (caller, client) = (Arc::new(caller), ClientSettings::new(0, None, Instant::now()));
        let mut client = Arc::new(ClientSettings { database, ..client });
        let result = match self.service.enter(&caller, demand) {
            Ok(session) => self.transact(&session, (&caller, &mut client), plan).await,
            Err(error) => Err(error.into()),
        };
        Some(LeaderResponse::Finished(result))
    }

    fn placement(&self, call: &CommandCall) -> Placement {
        match (call.spec.kind, call.spec.name) {
            // `PUBLISH` counts the subscribers of the node that runs it.
            (_, "publish" | "spublish") => Placement::LocalFirst,
            (_, "script") => Placement::Local,
            (CommandKind::Script, name) => match self.script_of(call) {
                Some(script) if script.may_scan => Placement::Local,
                Some(script) if !script.may_publish => Placement::Leader,
                None if name.starts_with("evalsha") => Placement::Local,
                // `EVAL` must also add the script to this node's cache.
                _ => Placement::LocalFirst,
            },
            (CommandKind::Plain, "ping" | "echo" | "time") => Placement::Leader,
            (
                CommandKind::Plain
                | CommandKind::Session
                | CommandKind::Listing
                | CommandKind::Flush,
                _,
            ) => Placement::Local,
            _ => Placement::Leader,
        }
    }

    /// Returns the cached script of an `EVAL` or `EVALSHA`.
    fn script_of(&self, call: &CommandCall) -> Option<CompiledScript> {
        let script = call.arguments.first()?;
        let sha = match call.spec.name.starts_with("evalsha") {
            true => {
                std::str::from_utf8(script.get(..41).unwrap_or(script)).ok()?.to_ascii_lowercase()
            }
            false => sha1_hex(script.get(..=SCRIPT_BYTES_MAX).unwrap_or(script)),
        };
        self.scripts.lock().get(&sha)
    }

    /// Turns an `EVALSHA` into an `EVAL`, and returns any other call unchanged.
    fn with_source(&self, call: &CommandCall) -> Option<CommandCall> {
        let mut call = call.clone();
        if call.spec.name.starts_with("evalsha") {
            *call.arguments.first_mut()? = self.script_of(&call)?.source;
            (_, call.spec) = COMMAND_TABLE.find(call.spec.name.replace("sha", "").as_bytes())?;
        }
        Some(call)
    }
}
