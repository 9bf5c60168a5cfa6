//! A shortcut for pipelined commands that are all `GET`. They are read in batches without the
//! executor, but get the same replies as from the executor.

use std::{io, sync::Arc};

use kvstore_service::{Caller, Session};

use crate::{
    connection::{
        execute::{PlannedReply, Unanswered},
        get_batch::{GetBatch, GetObstacle},
        request::RespRequest,
        state::RespConnection,
    },
    error::CommandError,
    execution::operation::{Operation, Operations},
    handler::command::CommandResult,
    protocol::reply::Reply,
};

/// The way in which the commands continue after a batch.
enum GetStep {
    ReadNextBatch,
    /// Read the remaining keys one at a time.
    ReadSeparately,
    /// Leave the next command to the executor.
    UseExecutor,
    AnswerNext(CommandResult),
    FailRemaining(CommandError),
}

impl RespConnection<'_> {
    /// Answers the `GET` requests in order. Each batch buffers replies until it meets an
    /// *obstacle*: a key whose reply it cannot buffer. The session is paused during waits for the
    /// client, so that it does not count against the limit on requests in flight.
    pub(super) async fn get_all(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        requests: &[RespRequest<'_>],
    ) -> io::Result<()> {
        let mut unanswered = requests;
        let mut keys_per_batch = requests.len();

        while !unanswered.is_empty() {
            let batch = self.read_get_batch(session, unanswered, keys_per_batch).await;
            self.record_replies(take_first(&mut unanswered, batch.buffered_replies));
            self.node.stats.count_lookups(batch.buffered_replies, batch.misses);

            match step_after(batch) {
                GetStep::ReadNextBatch => {
                    if self.socket.is_full() {
                        let _paused = session.pause();
                        self.socket.flush().await?;
                    }
                }
                GetStep::ReadSeparately => keys_per_batch = 1,
                GetStep::UseExecutor => {
                    if let Some(request) = unanswered.split_off_first() {
                        Box::pin(self.get_with_executor(session, caller, request)).await?;
                    }
                }
                GetStep::AnswerNext(result) => {
                    self.answer_gets(session, take_first(&mut unanswered, 1), result).await?;
                }
                GetStep::FailRemaining(error) => {
                    return self.answer_gets(session, unanswered, Err(error)).await;
                }
            }
        }
        Ok(())
    }

    async fn get_with_executor(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        request: &RespRequest<'_>,
    ) -> io::Result<()> {
        let operations = Operations::new(Vec::from_iter(request.call().map(Operation::Command)));
        let replies = &mut [PlannedReply::FromExecutor];
        let unanswered = Unanswered::new(std::slice::from_ref(request), replies);
        self.execute(session, caller, operations, unanswered).await
    }

    /// Sends the same result to each request.
    async fn answer_gets(
        &mut self,
        session: &Session<'_>,
        requests: &[RespRequest<'_>],
        result: CommandResult,
    ) -> io::Result<()> {
        let _paused = session.pause();
        for request in requests {
            self.send_result(request, result.clone()).await?;
        }
        if self.socket.is_full() {
            self.socket.flush().await?;
        }
        Ok(())
    }
}

/// Removes up to `count` items from the front of a slice, and returns them.
#[inline]
fn take_first<'a, T>(items: &mut &'a [T], count: usize) -> &'a [T] {
    let (first, others) = items.split_at(count.min(items.len()));
    *items = others;
    first
}

#[inline]
fn step_after(batch: GetBatch) -> GetStep {
    match batch.obstacle {
        None => GetStep::ReadNextBatch,
        Some(GetObstacle::Collection) => GetStep::UseExecutor,
        Some(GetObstacle::LargeValue(value)) => GetStep::AnswerNext(Ok(Reply::Bulk(value))),
        Some(GetObstacle::Error(error)) => step_after_error(error, batch.requested_keys),
    }
}

fn step_after_error(error: CommandError, requested_keys: usize) -> GetStep {
    if error.may_succeed_individually() {
        // Any of the keys may have caused the error, so single reads must find out which one did.
        if requested_keys > 1 {
            return GetStep::ReadSeparately;
        }
    } else if error.is_retryable() {
        // The store would reject the other keys too, possibly after a separate wait for each one.
        return GetStep::FailRemaining(error);
    }
    GetStep::AnswerNext(Err(error))
}
