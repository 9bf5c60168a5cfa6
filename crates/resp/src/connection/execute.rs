//! Passes operations to the executor, and sends the replies in the order of their requests. Some
//! requests, such as `MULTI`, have a result from the start and need no operation.

use std::{io, sync::Arc};

use kvstore_service::{Caller, Session};

use crate::{
    connection::{request::RespRequest, state::RespConnection},
    execution::{
        executor::Executor,
        operation::{CommandResults, Operations},
    },
    handler::command::CommandResult,
    node::client::ClientSettings,
    protocol::reply::Reply,
};

/// Where the result of a request comes from.
pub(super) enum PlannedReply {
    /// The result is already known, such as `QUEUED` or a syntax error.
    Ready(CommandResult),
    /// The request gets the result of the next operation.
    FromExecutor,
}

/// The requests that have no reply yet, each with the source of its result.
pub(super) struct Unanswered<'a, 'r> {
    requests: &'a [RespRequest<'r>],
    replies: &'a mut [PlannedReply],
}

impl RespConnection<'_> {
    pub(super) async fn execute(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        operations: Operations,
        mut unanswered: Unanswered<'_, '_>,
    ) -> io::Result<()> {
        let mut executor = Executor::new(self.node, session, caller, Arc::clone(&self.client));
        executor.schedule(operations);

        loop {
            let stream = &self.socket.stream;
            // `_meter` keeps the memory of the results reserved while they are sent.
            let CommandResults { results, meter: _meter } =
                executor.next(&|| stream.is_closed_by_peer()).await.unwrap_or_default();
            let is_executor_finished = results.is_empty();
            self.pipeline.has_new_writes |= executor.may_have_written;
            self.adopt_settings(&executor.client);

            let mut results = results.into_iter();
            while let Some(large) = self.buffer_results(&mut unanswered, &mut results)? {
                let _paused = session.pause();
                Box::pin(self.socket.send(large, self.client.version)).await?;
            }

            if unanswered.requests.is_empty() {
                self.is_closing |= executor.is_abandoned;
                return Ok(());
            }
            if is_executor_finished {
                // Replies are missing, so the client would match later ones to the wrong commands.
                self.is_closing = true;
                return Ok(());
            }

            // Sending a reply can change the mode of `CLIENT REPLY`, so the executor needs the
            // connection's current settings.
            executor.client = Arc::clone(&self.client);

            let _paused = session.pause();
            // A client that has closed only its sending side may still expect replies. The flush
            // fails if the client is really gone, which stops the rest of its reads.
            if executor.only_reads_remain() && self.socket.stream.is_closed_by_peer() {
                self.socket.flush().await?;
            }
            tokio::task::consume_budget().await;
        }
    }

    /// Makes the settings that the executed commands have changed those of the connection.
    #[inline]
    fn adopt_settings(&mut self, client: &Arc<ClientSettings>) {
        if !Arc::ptr_eq(&self.client, client) {
            self.client = Arc::clone(client);
            self.register();
        }
    }

    /// Buffers the replies to the leading requests that have a result. Stops at a reply that is too
    /// large for the output buffer, and returns that reply.
    #[inline(always)]
    fn buffer_results(
        &mut self,
        unanswered: &mut Unanswered<'_, '_>,
        executor_results: &mut impl Iterator<Item = CommandResult>,
    ) -> io::Result<Option<Reply>> {
        while let Some((request, result)) = unanswered.pop_with_result(executor_results) {
            if let Some(large) = self.buffer_result(request, result)? {
                return Ok(Some(large));
            }
        }
        Ok(None)
    }
}

impl<'a, 'r> Unanswered<'a, 'r> {
    pub(super) const fn new(
        requests: &'a [RespRequest<'r>],
        replies: &'a mut [PlannedReply],
    ) -> Self {
        Self { requests, replies }
    }

    /// Removes the first request and returns it with its result, unless it has no result yet.
    #[inline(always)]
    fn pop_with_result(
        &mut self,
        executor_results: &mut impl Iterator<Item = CommandResult>,
    ) -> Option<(&'a RespRequest<'r>, CommandResult)> {
        let request = self.requests.first()?;
        let result = match std::mem::replace(self.replies.first_mut()?, PlannedReply::FromExecutor)
        {
            PlannedReply::Ready(result) => result,
            PlannedReply::FromExecutor => executor_results.next()?,
        };

        self.requests.split_off_first();
        self.replies.split_off_first_mut();
        Some((request, result))
    }
}
