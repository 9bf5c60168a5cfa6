//! Chooses how to execute a *run*, which is a group of pipelined commands that has been admitted
//! together. A run takes a shortcut if there is one. Otherwise its commands become operations for
//! the executor.

use std::{io, sync::Arc};

use kvstore_service::{Caller, Reservation, Session};
use smallvec::SmallVec;

use crate::{
    connection::{
        actions::ActionOutcome,
        execute::{PlannedReply, Unanswered},
        fast_puts::PutOutcome,
        multi::{EndedBlock, ExecArrival},
        request::RespRequest,
        runs::CommandRun,
        state::RespConnection,
    },
    data::databases::DatabaseNumber,
    execution::{
        executor::may_be_applied,
        operation::{Operation, Operations},
    },
    handler::{call::CommandCall, properties::ConnectionAction},
    node::client::ReplyMode,
    protocol::reply::Reply,
};

/// The work that a run leaves to the executor.
struct RunPlan {
    operations: SmallVec<[Operation; 1]>,
    /// The memory of the commands in `MULTI` blocks.
    reservations: SmallVec<[Reservation; 1]>,
    /// The database that is selected after the operations.
    database: DatabaseNumber,
}

impl RespConnection<'_> {
    pub(super) async fn dispatch(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        run: &CommandRun,
        requests: &[RespRequest<'_>],
    ) -> io::Result<()> {
        let has_only_gets = run.gets == run.len;
        if has_only_gets && self.client.reply_mode == ReplyMode::On && !self.client.tracks_reads() {
            self.show_to_monitors(requests, self.client.database);
            return self.get_all(session, caller, requests).await;
        }

        // `MONITOR` disables this shortcut. Commands are shown before they run, so `plan` would
        // show them a second time if the shortcut fell back to the executor.
        // `NOLOOP` disables it too, because only a transaction reports its revision.
        let has_only_puts = run.puts == run.len;
        if has_only_puts
            && !self.node.monitors.is_active()
            && !self.client.skips_own_writes()
            && let PutOutcome::Finished(result) = self.put_all(session, requests).await
        {
            self.pipeline.has_new_writes |= may_be_applied(&result);
            // While it waits for the client, the run does not count as a request in flight.
            let _paused = session.pause();
            for request in requests {
                self.send_result(request, result.clone()).await?;
            }
            return Ok(());
        }

        if let [request] = requests
            && request.action().is_some()
            && Box::pin(self.try_action(session, caller, request)).await? == ActionOutcome::Answered
        {
            return Ok(());
        }

        let database = self.client.database;
        let mut plan =
            RunPlan { operations: SmallVec::new(), reservations: SmallVec::new(), database };
        let mut replies = SmallVec::<[_; 4]>::with_capacity(run.len);
        for (index, request) in requests.iter().enumerate() {
            let exec = if index < run.through_last_exec {
                ExecArrival::InThisRun
            } else {
                ExecArrival::Later
            };
            replies.push(self.plan(&mut plan, request, exec));
        }

        let operations = Operations::new(plan.operations);
        self.execute(session, caller, operations, Unanswered::new(requests, &mut replies)).await
    }

    /// Handles a request that only concerns the connection, or else adds its operation to the plan.
    fn plan(
        &mut self,
        plan: &mut RunPlan,
        request: &RespRequest<'_>,
        exec: ExecArrival,
    ) -> PlannedReply {
        let spec = match request.checked_spec() {
            Ok(spec) => spec,
            Err(error) => return PlannedReply::Ready(Err(self.reject(request, error))),
        };
        let call = CommandCall { spec, arguments: request.arguments().collect() };

        if self.queue.is_some() && spec.is_queued() {
            let result = self.enqueue(call, exec);
            if result.is_err() {
                self.abort();
            }
            return PlannedReply::Ready(result);
        }

        self.show_to_monitors(std::slice::from_ref(request), plan.database);
        plan.database = call.database_after(plan.database);

        match spec.options.action {
            Some(ConnectionAction::Multi) => PlannedReply::Ready(self.multi()),
            Some(ConnectionAction::Discard) => PlannedReply::Ready(self.discard()),
            Some(ConnectionAction::Unwatch) => {
                self.watched = None;
                PlannedReply::Ready(Ok(Reply::OK))
            }
            Some(ConnectionAction::Exec) => self.plan_exec(plan),
            _ => {
                plan.operations.push(Operation::Command(call));
                PlannedReply::FromExecutor
            }
        }
    }

    fn plan_exec(&mut self, plan: &mut RunPlan) -> PlannedReply {
        match self.take_block() {
            Ok(EndedBlock::Runnable(operation, reservation)) => {
                plan.operations.push(operation);
                plan.reservations.push(reservation);
                PlannedReply::FromExecutor
            }
            // The client sees a failed `WATCH` as a changed key.
            Ok(EndedBlock::WatchFailed) => PlannedReply::Ready(Ok(Reply::NullArray)),
            Err(error) => PlannedReply::Ready(Err(error)),
        }
    }
}
