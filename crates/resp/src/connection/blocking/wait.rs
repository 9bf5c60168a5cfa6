//! Waits between two attempts of a blocking command, until a key changes or the client must give
//! up.

use std::{
    future::{pending, poll_fn},
    io,
    pin::pin,
    sync::atomic::Ordering,
    task::Poll,
};

use kvstore_service::Caller;
use tokio::{
    sync::SemaphorePermit,
    time::{Instant, sleep, sleep_until},
};

use crate::{
    connection::state::RespConnection,
    error::CommandError,
    limits::BLOCKED_RETRY_INTERVAL,
    node::{
        client::ClientSettings,
        client_activity::Interruption,
        state::RespNode,
        wait_queues::{QueuedClient, WakeTurn},
    },
};

/// Why an attempt has not ended its command.
pub(super) enum WaitCause {
    FoundNothing,
    /// The attempt failed with an error that a later attempt may not get.
    Failed(CommandError),
}

pub(super) enum NextStep<'a> {
    TryAgain(AttemptTicket<'a>),
    End(WaitEnd),
}

/// What a client holds while it repeats an attempt. The first attempt needs neither part.
#[derive(Default)]
pub(super) struct AttemptTicket<'a> {
    /// The next woken client cannot start until this is dropped, which keeps the clients in order.
    pub(super) turn: Option<WakeTurn>,
    /// Limits the number of concurrent attempts.
    pub(super) permit: Option<SemaphorePermit<'a>>,
}

/// Why a client has stopped waiting although its keys have not changed.
pub(super) enum WaitEnd {
    TimedOut,
    Stopping,
    /// The node cannot serve, so its clients must use another one.
    Released,
    Revoked,
    Unblocked,
}

impl RespConnection<'_> {
    /// Waits until the next attempt is due. Fails if the client disconnects, so that no element is
    /// taken for it.
    pub(super) async fn wait_for_change<'a>(
        &mut self,
        caller: &Caller,
        queued: &QueuedClient<'a>,
        cause: &WaitCause,
        deadline: Option<Instant>,
    ) -> io::Result<NextStep<'a>> {
        let timeout = async {
            match deadline {
                Some(deadline) => sleep_until(deadline).await,
                None => pending().await,
            }
        };
        let change = async {
            let turn = match cause {
                WaitCause::FoundNothing => queued.woken().await,
                WaitCause::Failed(_) => {
                    sleep(BLOCKED_RETRY_INTERVAL).await;
                    None
                }
            };
            NextStep::TryAgain(AttemptTicket { turn, permit: queued.permit_attempt().await })
        };
        let mut timeout = pin!(timeout);
        let mut change = pin!(change);

        let revocation = caller.revocation();
        let next = loop {
            // These two futures register no waker, because the code that changes their state wakes
            // the connection's task directly.
            let interrupted = poll_fn(|_| poll_interruption(self.node, &self.client));
            let invalidated = poll_fn(|_| {
                if self.client.activity.outbox.has_messages() {
                    Poll::Ready(())
                } else {
                    Poll::Pending
                }
            });

            let budget = &self.node.shares.waiting_commands;
            tokio::select! {
                biased;
                error = self.socket.disconnected(budget) => return Err(error),
                () = revocation.cancelled() => break NextStep::End(WaitEnd::Revoked),
                end = interrupted => break NextStep::End(end),
                () = &mut timeout => break NextStep::End(WaitEnd::TimedOut),
                next = &mut change => break next,
                () = invalidated => Box::pin(self.send_invalidations_while_blocked()).await?,
            }
        };

        if self.socket.stream.is_closed_by_peer() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(next)
    }
}

fn poll_interruption(node: &RespNode, client: &ClientSettings) -> Poll<WaitEnd> {
    if node.outage.releases(client) {
        return Poll::Ready(WaitEnd::Released);
    }
    if node.is_stopping.load(Ordering::Relaxed) {
        return Poll::Ready(WaitEnd::Stopping);
    }

    match client.activity.unblocked() {
        Some(Interruption::UnblockWithTimeout) => Poll::Ready(WaitEnd::TimedOut),
        Some(_) => Poll::Ready(WaitEnd::Unblocked),
        None => Poll::Pending,
    }
}
