//! The commands that change the state of a connection. Each is executed separately, rather than
//! together with its neighbors in a pipeline.
//!
//! A *barrier* holds a subscriber's later replies back until the messages that were published
//! before the barrier have been sent.

use std::{io, sync::Arc};

use kvstore_service::{Caller, Session};

use crate::{
    connection::{request::RespRequest, state::RespConnection},
    handler::{call::CommandCall, command::CommandResult, properties::ConnectionAction},
    node::client::ClientSettings,
    protocol::reply::Reply,
};

#[derive(PartialEq, Eq)]
pub(super) enum ActionOutcome {
    Answered,
    /// The caller must handle the request like an ordinary command.
    NotHandled,
}

impl RespConnection<'_> {
    /// Executes a request that changes the connection's state, and sends its replies.
    pub(super) async fn try_action(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        request: &RespRequest<'_>,
    ) -> io::Result<ActionOutcome> {
        use ConnectionAction::{Ping, Quit, Reset};
        let Some(call) = request.call() else { return Ok(ActionOutcome::NotHandled) };
        let Some(action) = request.action() else { return Ok(ActionOutcome::NotHandled) };
        // Between `MULTI` and `EXEC`, most commands are only queued.
        if self.queue.is_some() && call.spec.is_queued() {
            return Ok(ActionOutcome::NotHandled);
        }

        // A subscriber gets these replies only after the messages that were published earlier.
        match action {
            Ping => self.add_barrier(Vec::new()),
            // These commands end all subscriptions, so the messages must be sent first.
            Reset | Quit => {
                self.add_barrier(Vec::new());
                self.wait_for_barriers().await?;
            }
            _ => {}
        }
        if self.is_ordinary_command(action, &call) {
            return Ok(ActionOutcome::NotHandled);
        }

        self.show_to_monitors(std::slice::from_ref(request), self.client.database);
        let results = self.perform_action(session, caller, action, call).await;

        // While the request waits for its client, it does not count against the request limit.
        let _paused = session.pause();
        self.send_action_results(request, results).await?;
        Ok(ActionOutcome::Answered)
    }

    /// Returns whether a command can be executed together with its neighbors in a pipeline.
    fn is_ordinary_command(&self, action: ConnectionAction, call: &CommandCall) -> bool {
        use ConnectionAction::{Discard, Exec, Multi, Ping, Unwatch};
        match action {
            Multi | Exec | Discard | Unwatch => true,
            Ping => {
                // A RESP2 subscriber gets a special reply to a valid `PING [message]`.
                let needs_special_reply = self.is_resp2_subscriber() && call.arguments.len() <= 1;
                !needs_special_reply
            }
            _ => false,
        }
    }

    async fn perform_action(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        action: ConnectionAction,
        CommandCall { spec, arguments }: CommandCall,
    ) -> Vec<CommandResult> {
        use ConnectionAction::{Monitor, Ping, Reset, Subscribe, Unsubscribe, Watch};
        match action {
            Subscribe(kind) => self
                .subscribe(session, caller, spec.name, kind, &arguments)
                .await
                .unwrap_or_else(|error| vec![Err(error)]),
            Unsubscribe(kind) => self.unsubscribe(spec.name, kind, arguments.into_vec()),
            Watch => vec![self.watch(session, &arguments).await],
            Monitor => vec![self.start_monitoring(session, caller)],
            Reset => vec![Ok(self.reset())],
            Ping => {
                let message = Reply::Bulk(arguments.first().cloned().unwrap_or_default());
                vec![Ok(Reply::Array(vec![Reply::bulk("pong"), message]))]
            }
            // Only `QUIT` remains.
            _ => {
                self.is_closing = true;
                vec![Ok(Reply::OK)]
            }
        }
    }

    /// Sends the first result as the command's reply, and the others as further confirmations. For
    /// example, `SUBSCRIBE a b` has one result for each channel.
    async fn send_action_results(
        &mut self,
        request: &RespRequest<'_>,
        results: Vec<CommandResult>,
    ) -> io::Result<()> {
        let mut results = results.into_iter();
        if let Some(result) = results.next() {
            self.send_result(request, result).await?;
        }

        for confirmation in results.flatten() {
            // `defer` queues the confirmation behind a barrier, or returns it if there is none.
            if let Some(confirmation) = self.defer(confirmation) {
                self.socket.send(confirmation, self.client.version).await?;
            }
        }
        Ok(())
    }

    fn start_monitoring(&mut self, session: &Session<'_>, caller: &Arc<Caller>) -> CommandResult {
        if self.monitor.is_none() {
            let monitor = self.node.monitors.add(session, caller, &self.node.shares.messages)?;
            self.monitor = Some(Box::new(monitor));
        }
        Ok(Reply::OK)
    }

    fn reset(&mut self) -> Reply {
        self.unsubscribe_all();
        self.queue = None;
        self.watched = None;
        self.monitor = None;

        let ClientSettings { id, peer, connected_at, .. } = *self.client;
        let activity = Arc::clone(&self.client.activity);
        self.client =
            Arc::new(ClientSettings { activity, ..ClientSettings::new(id, peer, connected_at) });
        self.register();

        Reply::status("RESET")
    }
}
