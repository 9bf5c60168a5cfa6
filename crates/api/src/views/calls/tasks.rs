//! Admits the calls of a list, and runs each admitted call in a task of its own.
//!
//! The scheduler starts tasks in any order, and often the newest one first. A task therefore is not
//! bound to a call, but takes the first call that has not begun. The next call begins as soon as
//! that one has to wait, so writes reach the store in the order of the list and still share a sync.

use std::{collections::VecDeque, sync::Arc, task::Poll};

use axum_core::extract::Request;
use futures_util::poll;
use kvstore_service::Budget;
use tokio::sync::Mutex;
use tokio_util::task::AbortOnDropHandle;

use crate::{
    problem::ApiProblem,
    serializers::call_results::CallResponse,
    state::{AdmittedCall, CallAdmission, RequestContext},
};

/// The admitted calls that have not begun, each with its index in the list.
type WaitingCalls = Mutex<VecDeque<(usize, AdmittedCall)>>;

/// Returns the responses in the order of the calls. Dropping the future cancels the calls, as
/// closing their own connections would.
pub(super) async fn run_calls(
    api: &RequestContext<'_>,
    calls: Vec<Request>,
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
    let waiting = Arc::new(Mutex::new(admitted));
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
    waiting: Arc<WaitingCalls>,
    budget: Budget,
) -> Option<(usize, CallResponse)> {
    let mut waiting = waiting.lock().await;
    let (index, mut call) = waiting.pop_front()?;
    let first_step = poll!(&mut call);
    drop(waiting);

    let response = match first_step {
        Poll::Ready(response) => response,
        Poll::Pending => call.await,
    };
    Some((index, CallResponse::keep(response, &budget)?))
}
