//! Decides what happens to a connection after hyper has stopped serving it.

use bytes::Bytes;
use kvstore_net::{
    CloseReason, ConnectionCloser, DropReason, GuardedIo, RequestTracker, SendQueue,
};
use kvstore_service::RejectionReason;
use tokio::io::{AsyncRead, AsyncWrite};

use super::until_fast_path::NextStep;
use crate::{
    peer_upgrade::PeerUpgrade,
    problem::{ApiProblem, ProblemKind},
};

/// The reason why hyper stopped serving a connection.
pub(crate) enum HyperExit<I> {
    /// The fast path can handle the next request.
    FastPath(I),
    /// The connection is finished.
    Ended,
    /// No more requests are served, but the caller has one last step to take on the connection.
    LastStep(LastStep<I>),
}

/// What must happen to a connection that serves no more HTTP requests.
pub(crate) enum LastStep<I> {
    /// The connection was upgraded to the peer protocol.
    Upgraded(PeerUpgrade, I),
    /// The connection must be closed, but the client may still be sending data.
    Lingering(I),
    /// hyper sent no response. The caller must send this problem and close the connection.
    Rejected(I, ApiProblem),
}

/// Decides what happens to a connection after hyper has stopped serving it. `unparsed` contains the
/// bytes that hyper has read but not consumed.
pub(super) fn exit_for<S, R>(
    end: CloseReason<hyper::Result<NextStep>>,
    mut io: GuardedIo<S, R>,
    unparsed: Bytes,
    upgrade: Option<&PeerUpgrade>,
    tracker: &RequestTracker,
    closer: &ConnectionCloser,
) -> HyperExit<GuardedIo<S, R>>
where
    S: AsyncRead + AsyncWrite + SendQueue + Unpin,
    R: FnMut(u64) -> bool + Unpin,
{
    match end {
        CloseReason::Protocol(Ok(NextStep::ResumeFastPath)) => {
            tracker.set_between_requests(false);
            io.unread(unparsed);
            HyperExit::FastPath(io)
        }
        CloseReason::Protocol(Ok(NextStep::Finish)) => {
            let client_may_still_send = !tracker.is_read_closed();
            if let Some(upgrade) = upgrade {
                HyperExit::LastStep(LastStep::Upgraded(upgrade.clone(), io))
            } else if client_may_still_send && !closer.is_draining() {
                HyperExit::LastStep(LastStep::Lingering(io))
            } else {
                HyperExit::Ended
            }
        }
        CloseReason::Protocol(Err(error)) => match problem_of_error(&error, tracker) {
            Some(problem) => HyperExit::LastStep(LastStep::Rejected(io, problem)),
            None => HyperExit::Ended,
        },
        // The connection limit evicted the connection while the request body was still incomplete,
        // so the request has not been executed.
        CloseReason::Evicted if tracker.is_handling_request() => {
            HyperExit::LastStep(LastStep::Rejected(io, RejectionReason::TooManyConnections.into()))
        }
        CloseReason::Evicted | CloseReason::Aborted => HyperExit::Ended,
    }
}

/// Returns the problem to send after hyper has failed, or `None` to close the connection silently.
fn problem_of_error(error: &hyper::Error, tracker: &RequestTracker) -> Option<ApiProblem> {
    if error.is_timeout() && tracker.has_partial_headers() {
        let detail =
            "The request headers did not arrive in time. Send all headers without pausing.";
        return Some(ApiProblem::new(ProblemKind::HeaderTimeout, detail));
    }

    tracker.ran_out_of_memory().then(|| RejectionReason::BuffersFull.into())
}

/// Returns the reason to log for a connection that hyper has closed with `error`, if there is one.
pub(super) fn drop_reason_of_error(
    error: &hyper::Error,
    tracker: &RequestTracker,
) -> Option<DropReason> {
    if error.is_parse() {
        Some(DropReason::ProtocolError)
    } else if error.is_timeout() && tracker.has_partial_headers() {
        Some(DropReason::ReceiveTimeout)
    } else if error.is_timeout() {
        Some(DropReason::IdleTimeout)
    } else {
        None
    }
}
