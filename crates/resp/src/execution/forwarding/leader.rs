//! Runs the transactions that followers forward to this node while it is the leader.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use kvstore_service::{ForwardTopic, ForwardedRequest, ResourceDemand};
use kvstore_types::{ForwardId, keep_alive, limits::ITEM_OVERHEAD_BYTES};
use tokio_util::sync::CancellationToken;

use super::{request_codec::ForwardedPlan, script_lookup::lacks_script_of};
use crate::{
    execution::{
        RunContext,
        fallback::{
            Obstacle,
            TransactionOutcome::{self, Committed, Failed, NotApplied},
        },
    },
    node::{client::ClientSettings, state::RespNode},
};

impl RespNode {
    /// Runs the transactions of followers until `shutdown` is canceled.
    pub(crate) async fn serve_followers(self: Arc<Self>, shutdown: CancellationToken) {
        let topic = ForwardTopic::RedisCommands;
        self.service
            .serve_forwarded(topic, &shutdown, |request| Arc::clone(&self).answer_follower(request))
            .await;
    }

    async fn answer_follower(self: Arc<Self>, request: ForwardedRequest) {
        let outcome = self.respond(&request.body, request.id).await;
        if matches!(&outcome, Some(Failed(error)) if error.is_outcome_unknown()) {
            // Send no response. The follower looks for the receipt in its own log instead.
            return;
        }

        // The replies stay reserved until the response has been sent.
        let body = outcome.as_ref().and_then(TransactionOutcome::encode);
        let meter = match outcome {
            Some(Committed(done)) => Some(done.meter),
            _ => None,
        };
        drop(request.response.send(body.map(|body| keep_alive(body, meter))));
    }

    /// Returns `None` for a request that this version does not understand.
    async fn respond(
        self: &Arc<Self>,
        body: &Bytes,
        id: Option<ForwardId>,
    ) -> Option<TransactionOutcome> {
        let ForwardedPlan { caller, database, mut plan } = ForwardedPlan::decode(body).ok()?;
        plan.forward_id = id;

        if plan.operations.calls().any(|call| lacks_script_of(&self.scripts, call)) {
            return Some(NotApplied(Obstacle::ScriptMissing));
        }

        let keys: usize =
            plan.operations.calls().map(|call| call.spec.keys_max(call.arguments.len())).sum();
        let demand = ResourceDemand::Entries { bytes: (keys * ITEM_OVERHEAD_BYTES) as u64 };
        let caller = Arc::new(caller);
        // The leader knows nothing about the client's connection except its database.
        let placeholder = ClientSettings::new(0, None, Instant::now());
        let mut client = Arc::new(ClientSettings { database, ..placeholder });

        Some(match self.service.enter(&caller, demand) {
            Ok(session) => {
                let context = RunContext { node: self, session: &session, caller: &caller };
                plan.execute_locally(context, &mut client).await
            }
            Err(error) => error.into(),
        })
    }
}
