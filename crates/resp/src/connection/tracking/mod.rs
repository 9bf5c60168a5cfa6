//! The connection's side of client-side caching. It puts the settings of `CLIENT TRACKING` into
//! effect, and tells the tracking table when each run begins and ends.

mod invalidations;
mod run_limit;

use std::sync::Arc;

use kvstore_service::Caller;

pub(super) use self::invalidations::{send_invalidations, send_invalidations_while_blocked};
use self::run_limit::{RunLimit, limit_run};
use super::{client::ConnectedClient, multi::MultiState, request::RespRequest, runs::CommandRun};
use crate::{
    handler::properties::{CommandFlag, ConnectionAction},
    node::{
        client::ClientSettings,
        state::RespNode,
        tracking::{
            options::TrackingOptions,
            tracker::{Delivery, Registration},
        },
    },
};

#[derive(Default)]
pub(super) struct CacheTracking {
    /// The connection's place in the tracking table, while it tracks keys.
    registration: Option<Box<Registration>>,
}

/// A run of which the tracking table knows that it has begun.
pub(super) struct TrackedRun {
    limit: RunLimit,
    options: Arc<TrackingOptions>,
}

impl TrackedRun {
    /// Returns the leading requests that the run may include.
    pub(super) fn candidates<'a, 'r>(&self, all: &'a [RespRequest<'r>]) -> &'a [RespRequest<'r>] {
        all.get(..self.limit.len).unwrap_or(all)
    }
}

impl CacheTracking {
    pub(super) const fn is_active(&self) -> bool {
        self.registration.is_some()
    }

    /// Returns `None` if the connection does not track keys.
    pub(super) fn begin_run(
        &self,
        node: &RespNode,
        client: &ClientSettings,
        multi: &MultiState,
        requests: &[RespRequest<'_>],
        is_blocking: bool,
    ) -> Option<TrackedRun> {
        let registration = self.registration.as_ref()?;
        let tracking = client.tracking.as_ref()?;

        let limit = limit_run(&node.tracker, registration.id, client, tracking, multi, requests);
        registration.begin_run(if is_blocking { Delivery::DuringRun } else { Delivery::AfterRun });
        Some(TrackedRun { limit, options: Arc::clone(&tracking.options) })
    }

    pub(super) async fn finish_run(&self, tracked: TrackedRun, run: &CommandRun) {
        let Some(registration) = &self.registration else { return };
        if tracked.limit.writes_cached_key && run.first_use_of_store.is_some() {
            registration.wait_for_own_writes().await;
        }
        registration.finish_run(&tracked.options.own_commits.take());
    }

    /// Makes the table follow the settings that the `executed` commands have left.
    pub(super) async fn update(
        &mut self,
        node: &RespNode,
        client: &mut ConnectedClient<'_>,
        multi: &MultiState,
        executed: &[RespRequest<'_>],
    ) {
        // `CLIENT CACHING` applies to the command or block that follows it.
        let has_exception = client.tracking.as_ref().is_some_and(|all| all.is_exception);
        let last_spec = executed.last().and_then(|request| request.spec);
        let keeps_exception = last_spec.is_some_and(|spec| spec.has(CommandFlag::KeepsCaching));
        if has_exception && !keeps_exception && !multi.is_in_block() {
            client.end_caching_exception();
        }

        match client.tracking.clone() {
            None => self.registration = None,
            Some(tracking) if tracking.id.is_none() => {
                self.start(node, client, tracking.options, executed).await;
            }
            Some(tracking) => {
                let caller = client.caller().ok();
                if let Some(registration) = &self.registration {
                    registration.update(tracking.options, caller);
                }
            }
        }
    }

    /// Called when the connection stops executing commands, which can be long before it is dropped.
    pub(super) fn stop(&mut self, client: &ClientSettings) {
        self.registration = None;
        client.activity.outbox.close();
    }

    async fn start(
        &mut self,
        node: &RespNode,
        client: &mut ConnectedClient<'_>,
        options: Arc<TrackingOptions>,
        executed: &[RespRequest<'_>],
    ) {
        let caller = client.caller().unwrap_or_else(|_| Arc::clone(Caller::anonymous()));
        let activity = Arc::clone(&client.activity);
        let registration = node.tracker.register(options, caller, activity).await;

        // A block can have read keys after its `CLIENT TRACKING ON`, before the table knew of it.
        if executed.iter().any(|request| request.action() == Some(ConnectionAction::Exec)) {
            registration.invalidate_whole_cache();
        }

        client.set_tracker_id(registration.id);
        self.registration = Some(Box::new(registration));
    }
}
