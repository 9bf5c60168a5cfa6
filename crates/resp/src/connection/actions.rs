//! The commands that change the state of a connection. Each is executed separately, rather than
//! together with its neighbors in a pipeline.

use std::io;

use super::{main_loop::RespConnection, monitor::Monitor, multi::MultiState, request::RespRequest};
use crate::{
    execution::RunContext,
    handler::{call::CommandCall, command::CommandResult, properties::ConnectionAction},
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
        context: RunContext<'_>,
        request: &RespRequest<'_>,
    ) -> io::Result<ActionOutcome> {
        use ConnectionAction::{Ping, Quit, Reset};
        let Some(call) = request.call() else { return Ok(ActionOutcome::NotHandled) };
        let Some(action) = request.action() else { return Ok(ActionOutcome::NotHandled) };
        // Between `MULTI` and `EXEC`, most commands are only queued.
        if self.multi.is_in_block() && call.spec.is_queued() {
            return Ok(ActionOutcome::NotHandled);
        }

        // A subscriber gets these replies only after the messages that were published earlier.
        match action {
            Ping => self.subscriber.add_barrier(self.node, Vec::new()),
            // These commands end all subscriptions, so the messages must be sent first.
            Reset | Quit => {
                self.subscriber.add_barrier(self.node, Vec::new());
                self.wait_for_barriers().await?;
            }
            _ => {}
        }
        if self.is_ordinary_command(action, &call) {
            return Ok(ActionOutcome::NotHandled);
        }

        self.show_to_monitors(std::slice::from_ref(request), self.client.database);
        let results = self.perform_action(context, action, call).await;

        // While the request waits for its client, it does not count against the request limit.
        let _paused = context.session.pause();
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
                let needs_special_reply = self.subscriber.is_in_resp2_mode(self.client.version)
                    && call.arguments.len() <= 1;
                !needs_special_reply
            }
            _ => false,
        }
    }

    async fn perform_action(
        &mut self,
        context: RunContext<'_>,
        action: ConnectionAction,
        CommandCall { spec, arguments }: CommandCall,
    ) -> Vec<CommandResult> {
        use ConnectionAction::{Monitor, Ping, Reset, Subscribe, Unsubscribe, Watch};
        let RunContext { node, session, caller } = context;
        match action {
            Subscribe(kind) => self
                .subscriber
                .subscribe(context, &self.client, &self.socket, spec.name, kind, &arguments)
                .await
                .unwrap_or_else(|error| vec![Err(error)]),
            Unsubscribe(kind) => self.subscriber.unsubscribe(
                node,
                &self.client,
                spec.name,
                kind,
                arguments.into_vec(),
            ),
            Watch => vec![self.multi.watch(node, &self.client, session, &arguments).await],
            Monitor => vec![self.monitor.start(node, session, caller)],
            Reset => vec![Ok(self.reset())],
            Ping => {
                let message = Reply::Bulk(arguments.first().cloned().unwrap_or_default());
                vec![Ok(Reply::Array(vec![Reply::bulk("pong"), message]))]
            }
            // Only `QUIT` remains.
            _ => {
                self.closing.decide();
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
            if let Some(confirmation) = self.subscriber.defer(confirmation) {
                self.socket.send(confirmation, self.client.version).await?;
            }
        }
        Ok(())
    }

    fn reset(&mut self) -> Reply {
        self.subscriber.unsubscribe_all(self.node, &self.client);
        self.multi = MultiState::default();
        self.monitor = Monitor::default();
        self.client.reset();
        Reply::status("RESET")
    }
}
