//! Waits for the next event on a connection that is not simply idle: one that has received part of
//! a command, a subscriber, or a monitor.

use std::{
    future::{pending, poll_fn},
    io,
    sync::Arc,
};

use bytes::Bytes;
use kvstore_net::{ConnectionCloser, DropReason, RequestTracker};
use kvstore_service::RejectionReason;

use crate::{connection::state::RespConnection, limits::COMMAND_TIMEOUT};

/// The event that ends [`RespConnection::wait`].
enum Wakeup {
    Input,
    Message,
    /// A line for a monitor, or `None` if the monitor has missed a line.
    MonitorLine(Option<Bytes>),
}

impl RespConnection<'_> {
    /// Waits for the rest of a command. A subscriber or a monitor also waits for its next message
    /// or line. Those two waits end with `PermissionDenied` if the caller's token is revoked.
    pub(super) async fn wait(
        &mut self,
        tracker: &RequestTracker,
        closer: &ConnectionCloser,
    ) -> io::Result<()> {
        let incomplete_since = self.incomplete_since;
        let subscriber = self.subscriptions.as_ref().map(|subscriptions| {
            (Arc::clone(&subscriptions.mailbox), Arc::clone(&subscriptions.caller))
        });
        let message = async {
            let Some((mailbox, caller)) = subscriber else { return pending().await };
            let revocation = caller.revocation();
            let woken = revocation.run_until_cancelled_owned(mailbox.wakeup.notified()).await;
            woken.ok_or(io::Error::from(io::ErrorKind::PermissionDenied))
        };

        // The monitor is moved out during the wait, because receiving input borrows all of `self`.
        let mut monitor = self.monitor.take();
        let line = async {
            let Some(monitor) = &mut monitor else { return pending().await };
            let line = monitor.caller.revocation().run_until_cancelled_owned(monitor.lines.recv());
            line.await.ok_or(io::Error::from(io::ErrorKind::PermissionDenied))
        };

        let timeout = async {
            let Some(since) = incomplete_since else { return pending().await };
            tracker.state.mark_stalled();
            tokio::time::sleep_until((since + COMMAND_TIMEOUT).into()).await;
            tracker.state.report_drop(DropReason::ReceiveTimeout);
        };

        let result = tokio::select! {
            received = poll_fn(|cx| self.poll_receive(cx, closer)) => {
                received.map(|()| Wakeup::Input)
            }
            message = message => message.map(|()| Wakeup::Message),
            line = line => line.map(Wakeup::MonitorLine),
            () = timeout => Err(io::ErrorKind::TimedOut.into()),
        };
        self.monitor = monitor;
        tracker.state.clear_stalled();

        match result {
            Ok(Wakeup::Input | Wakeup::Message) => Ok(()),
            Ok(Wakeup::MonitorLine(line)) => self.send_monitor_line(line).await,
            Err(error) => self.end_after_failed_wait(error).await,
        }
    }

    async fn end_after_failed_wait(&mut self, error: io::Error) -> io::Result<()> {
        match error.kind() {
            io::ErrorKind::OutOfMemory => {
                self.socket.report_drop(DropReason::MemoryFull);
                self.close_with_error(RejectionReason::MemoryFull.into()).await
            }
            // A client that has only stopped sending still gets its replies. A *barrier* holds back
            // a subscriber's replies until the messages that were published earlier have been sent.
            io::ErrorKind::UnexpectedEof if self.has_barriers() => {
                self.is_closing = true;
                self.wait_for_barriers().await
            }
            io::ErrorKind::PermissionDenied => {
                self.socket.report_drop(DropReason::TokenRevoked);
                Err(error)
            }
            _ => Err(error),
        }
    }
}
