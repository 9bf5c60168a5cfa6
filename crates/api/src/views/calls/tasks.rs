//! Admits the calls of a list, and runs each admitted call in a task of its own.
//!
//! The scheduler starts tasks in any order, and often the newest one first. A task therefore is not
//! bound to a call, but takes the first call that has not begun. The next call begins as soon as
//! that one has to wait, so writes reach the store in the order of the list and still share a sync.
//!
//! The scheduler would also parse every list of a burst before it starts any of their tasks. A list
//! therefore waits for a [`StartTurn`] while it is still only text.

use std::{collections::VecDeque, sync::Arc, task::Poll};

use axum_core::extract::Request;
use futures_util::poll;
use kvstore_service::{Budget, long_work};
use tokio::sync::{Mutex, OwnedSemaphorePermit};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    limits::{CALL_TEXT_BYTES_MIN, CALLS_MAX},
    problem::ApiProblem,
    serializers::call_results::CallResponse,
    state::{AdmittedCall, CallAdmission, RequestContext},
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

/// The admitted calls of a list that have not begun, each with its index in the list.
struct WaitingCalls {
    calls: VecDeque<(usize, AdmittedCall)>,
    turn: Option<StartTurn>,
}

impl WaitingCalls {
    fn take_next(&mut self) -> Option<(usize, AdmittedCall)> {
        let next = self.calls.pop_front();
        if self.calls.is_empty() {
            self.turn = None;
        }
        next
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
    let mut responses = Vec::with_capacity(calls.len());
    let mut admitted = VecDeque::with_capacity(calls.len());
    for (index, call) in calls.into_iter().enumerate() {
        responses.push(match api.admit_call(index, call) {
            CallAdmission::Rejected(response) => CallResponse::keep(response, budget),
            CallAdmission::Admitted(call) => {
                admitted.push_back((index, call));
                None
            }
        });
    }

    let admitted_count = admitted.len();
    let waiting = Arc::new(Mutex::new(WaitingCalls { calls: admitted, turn: Some(turn) }));
    let spawn = |_| tokio::spawn(run_next_call(Arc::clone(&waiting), budget.clone()));
    let tasks: Vec<_> = (0..admitted_count).map(spawn).map(AbortOnDropHandle::new).collect();

    for task in tasks {
        let finished = task.await.map_err(|error| ApiProblem::panicked(&error.to_string()))?;
        if let Some((index, response)) = finished
            && let Some(slot) = responses.get_mut(index)
        {
            *slot = Some(response);
        }
    }

    // A response is missing if there was no memory to keep it.
    responses.into_iter().collect::<Option<_>>().ok_or_else(ApiProblem::responses_lost)
}

async fn run_next_call(
    waiting: Arc<Mutex<WaitingCalls>>,
    budget: Budget,
) -> Option<(usize, CallResponse)> {
    let mut waiting = waiting.lock().await;
    let (index, mut call) = waiting.take_next()?;
    let first_step = poll!(&mut call);
    drop(waiting);

    let response = match first_step {
        Poll::Ready(response) => response,
        Poll::Pending => call.await,
    };
    Some((index, CallResponse::keep(response, &budget)?))
}
