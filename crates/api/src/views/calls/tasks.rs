//! Admits the calls of a list, and runs each admitted call in a separate task. The calls begin in
//! the order of the list.
//!
//! The scheduler would parse every list of a burst before it starts any of their tasks. A list
//! therefore waits for a [`StartTurn`] while it is still only text.

use std::sync::Arc;

use axum_core::extract::Request;
use kvstore_service::{StartOrder, long_work};
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::task::AbortOnDropHandle;

use crate::{
    limits::{CALL_TEXT_BYTES_MIN, CALLS_MAX},
    problem::ApiProblem,
    serializers::call_results::CallResponse,
    state::{CallAdmission, RequestContext},
};

/// The right to create the calls of a list, which is held until the last of them has begun. Nothing
/// waits for a client or for the store during a turn.
pub(super) struct StartTurn {
    _permits: Option<OwnedSemaphorePermit>,
}

impl StartTurn {
    /// Waits until as many calls may start as `text` could contain.
    pub(super) async fn wait(api: &RequestContext<'_>, text: &[u8]) -> Self {
        // A large list already takes turns with other long work, and must not hold up small ones.
        if text.len() >= long_work::BYTES_MIN {
            return Self { _permits: None };
        }

        let calls_max = (text.len() / CALL_TEXT_BYTES_MIN).min(CALLS_MAX) as u32;
        let permits = Arc::clone(&api.starting_calls).acquire_many_owned(calls_max).await;
        // The semaphore is never closed.
        Self { _permits: permits.ok() }
    }
}

/// Returns the responses in the order of the calls. Dropping the future cancels the calls, as
/// closing their own connections would.
pub(super) async fn run_calls(
    api: &RequestContext<'_>,
    calls: Vec<Request>,
    turn: StartTurn,
) -> Result<Vec<CallResponse>, ApiProblem> {
    let budget = api.session.budget();
    let turn = Arc::new(turn);
    let order = StartOrder::default();
    let mut responses = Vec::with_capacity(calls.len());
    let mut tasks = Vec::with_capacity(calls.len());

    for (index, call) in calls.into_iter().enumerate() {
        let call = match api.admit_call(index, call) {
            CallAdmission::Admitted(call) => call,
            CallAdmission::Rejected(response) => {
                responses.push((index, CallResponse::keep(response, budget)));
                continue;
            }
        };

        let turn = Arc::clone(&turn);
        let budget = budget.clone();
        let task = order.add(async move {
            drop(turn);
            (index, CallResponse::keep(call.await, &budget))
        });
        tasks.push(AbortOnDropHandle::new(tokio::spawn(task)));
    }
    drop(turn);

    for task in tasks {
        responses.push(task.await.map_err(|error| ApiProblem::panicked(&error.to_string()))?);
    }

    // A response is missing if there was no memory to keep it.
    responses.sort_by_key(|(index, _)| *index);
    let responses = responses.into_iter().map(|(_, response)| response);
    responses.collect::<Option<_>>().ok_or_else(ApiProblem::responses_lost)
}
