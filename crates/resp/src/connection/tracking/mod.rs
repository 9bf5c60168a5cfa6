//! The connection's side of client-side caching. It puts the settings of `CLIENT TRACKING` into
//! effect, and tells the tracking table when each run of commands begins and ends.

mod invalidations;
mod run_limit;

use std::{io, sync::Arc};

use kvstore_service::Caller;

use crate::{
    connection::{request::RespRequest, runs::CommandRun, state::RespConnection},
    handler::properties::{CommandFlag, ConnectionAction},
    node::tracking::{options::TrackingOptions, tracker::Delivery},
};

impl RespConnection<'_> {
    /// Like `execute_run`, for a connection that tracks keys.
    pub(super) async fn execute_tracked_run(
        &mut self,
        first: &RespRequest<'_>,
        requests: &[RespRequest<'_>],
    ) -> io::Result<CommandRun> {
        self.node.tracker.catch_up().await;
        self.send_invalidations().await?;

        let (Some(registration), Some(tracking)) = (&self.registration, &self.client.tracking)
        else {
            return self.execute_run(first, requests).await;
        };
        let options = Arc::clone(&tracking.options);
        let limit = self.limit_run(registration.id, tracking, requests);

        let is_blocking = self.blocking_call(first).is_some();
        registration.begin_run(if is_blocking { Delivery::DuringRun } else { Delivery::AfterRun });
        let run = self.execute_run(first, requests.get(..limit.len).unwrap_or(requests)).await?;

        if let Some(registration) = &self.registration {
            if limit.writes_cached_key && run.first_use_of_store.is_some() {
                registration.wait_for_own_writes().await;
            }
            registration.finish_run(&options.own_commits.take());
        }
        Ok(run)
    }

    /// Makes the table follow the settings that a run has left, and sends the run's invalidations.
    pub(super) async fn update_tracking(&mut self, executed: &[RespRequest<'_>]) -> io::Result<()> {
        self.end_caching_exception(executed);

        match self.client.tracking.clone() {
            None => self.registration = None,
            Some(tracking) if tracking.id.is_none() => {
                self.start_tracking(tracking.options, executed).await;
            }
            Some(tracking) => {
                let caller = self.caller().ok();
                if let Some(registration) = &self.registration {
                    registration.update(tracking.options, caller);
                }
            }
        }

        self.send_invalidations().await
    }

    async fn start_tracking(
        &mut self,
        options: Arc<TrackingOptions>,
        executed: &[RespRequest<'_>],
    ) {
        let caller = self.caller().unwrap_or_else(|_| Arc::clone(Caller::anonymous()));
        let activity = Arc::clone(&self.client.activity);
        let registration = self.node.tracker.register(options, caller, activity).await;

        // A block can have read keys after its `CLIENT TRACKING ON`, before the table knew of it.
        if executed.iter().any(|request| request.action() == Some(ConnectionAction::Exec)) {
            registration.invalidate_whole_cache();
        }

        if let Some(tracking) = &mut Arc::make_mut(&mut self.client).tracking {
            tracking.id = Some(registration.id);
        }
        self.registration = Some(Box::new(registration));
    }

    /// Ends the effect of `CLIENT CACHING` after the command or block that follows it.
    fn end_caching_exception(&mut self, executed: &[RespRequest<'_>]) {
        let has_exception = self.client.tracking.as_ref().is_some_and(|all| all.is_exception);
        let last_spec = executed.last().and_then(|request| request.spec);
        let keeps_exception = last_spec.is_some_and(|spec| spec.has(CommandFlag::KeepsCaching));
        if !has_exception || keeps_exception || self.queue.is_some() {
            return;
        }

        if let Some(tracking) = &mut Arc::make_mut(&mut self.client).tracking {
            tracking.is_exception = false;
        }
    }

    /// Called when the connection stops executing commands, which can be long before it is dropped.
    pub(super) fn stop_tracking(&mut self) {
        self.registration = None;
        self.client.activity.outbox.close();
    }
}
