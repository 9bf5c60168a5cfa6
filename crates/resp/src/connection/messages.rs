//! Sends a subscriber's messages from its *mailbox*, the queue of published messages, in the right
//! order with its replies.
//!
//! A *barrier* holds replies back until the messages that were published before it have been sent.
//! It *opens* once those messages are in the mailbox (see `barriers.rs`).

use std::{io, sync::Arc};

use crate::{
    connection::{
        request::RespRequest,
        state::{RespConnection, Subscriptions},
    },
    handler::properties::ConnectionAction,
    limits::ITERATION_COMMANDS_MAX,
    node::{channels::Subscription, mailbox::Mailbox},
};

impl RespConnection<'_> {
    /// Sends a limited number of messages, so that the connection's commands are not starved.
    pub(crate) async fn deliver(&mut self) -> io::Result<()> {
        self.deliver_up_to(ITERATION_COMMANDS_MAX).await
    }

    /// Sends up to `count` messages. Fails if the subscriber has missed a message, which closes the
    /// connection.
    async fn deliver_up_to(&mut self, count: usize) -> io::Result<()> {
        let Some(Subscriptions { mailbox, barriers, .. }) = self.subscriptions.as_deref() else {
            return Ok(());
        };

        for _ in 0..count {
            let next =
                mailbox.take(barriers.passed).map_err(|_| io::ErrorKind::ConnectionAborted)?;
            let Some(message) = next else { return Ok(()) };
            self.socket.send(message, self.client.version).await?;
        }

        // More messages may be queued, so make the main loop come back for them.
        mailbox.wakeup.notify_one();
        Ok(())
    }

    pub(crate) fn mailbox(&self) -> Option<Arc<Mailbox>> {
        self.subscriptions.as_ref().map(|subscriptions| Arc::clone(&subscriptions.mailbox))
    }

    /// Keeps the next replies from overtaking the messages that have been published so far. The
    /// subscriptions in `ending` are removed when this barrier is passed.
    pub(crate) fn add_barrier(&mut self, ending: Vec<Arc<Subscription>>) {
        if let Some(Subscriptions { mailbox, barriers, .. }) = self.subscriptions.as_deref_mut() {
            barriers.add(Arc::clone(self.node), Arc::clone(mailbox), ending);
        }
    }

    pub(crate) fn has_barriers(&self) -> bool {
        self.subscriptions.as_ref().is_some_and(|all| !all.barriers.is_empty())
    }

    /// Returns whether a command must not run before the earlier replies have been sent.
    pub(crate) fn must_wait_for_barriers(&self, request: &RespRequest<'_>) -> bool {
        let Some(subscriptions) = &self.subscriptions else { return false };
        let can_defer =
            request.changes_subscriptions() || request.action() == Some(ConnectionAction::Ping);
        !can_defer || subscriptions.barriers.is_full()
    }

    /// Sends messages until all deferred replies have been sent.
    pub(crate) async fn wait_for_barriers(&mut self) -> io::Result<()> {
        loop {
            self.pass_open_barriers().await?;
            let mailbox = match self.mailbox() {
                Some(mailbox) if self.has_barriers() => mailbox,
                _ => return Ok(()),
            };

            self.deliver().await?;
            mailbox.wakeup.notified().await;
        }
    }

    /// Sends the messages before each open barrier and the replies after it. Returns whether any
    /// subscription has ended.
    pub(crate) async fn pass_open_barriers(&mut self) -> io::Result<bool> {
        let mut has_ended = false;
        while let Some(Subscriptions { mailbox, barriers, .. }) = self.subscriptions.as_deref_mut()
            && let Some(barrier) = barriers.pop_open()
        {
            has_ended |= !barrier.ending.is_empty();
            for ending in &barrier.ending {
                self.node.channels.unsubscribe(ending);
            }
            // The last messages of the ended subscriptions must precede this barrier's replies, so
            // they move ahead of any messages that are held back for a later confirmation.
            mailbox.release_cancelled(barriers.passed);

            // The mailbox only reports a missed message once its queue is empty, so request one
            // more message than it holds.
            let count = mailbox.len() + 1;
            self.deliver_up_to(count).await?;
            for reply in barrier.replies {
                self.socket.send(reply, self.client.version).await?;
            }

            self.count_passed_barrier();
        }
        Ok(has_ended)
    }

    /// Also drops the subscriber's state if nothing is left of it.
    fn count_passed_barrier(&mut self) {
        let Some(subscriptions) = &mut self.subscriptions else { return };
        subscriptions.barriers.passed += 1;
        if subscriptions.topics.is_empty() && subscriptions.barriers.is_empty() {
            self.subscriptions = None;
        }
    }
}
