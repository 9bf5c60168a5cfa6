//! A shortcut for runs that consist of `GET` commands. They are read in batches without the
//! executor, and each value is copied into the output buffer as it is found. The replies are the
//! same as those of the executor. Caches that pipeline their reads need this.

use std::io;

use bytes::Bytes;
use kvstore_service::Session;
use kvstore_types::{CollectionKind, ValueParts};
use smallvec::SmallVec;

use super::{
    main_loop::RespConnection,
    pipeline::{ReplySource, Unanswered},
    request::RespRequest,
    socket::RespSocket,
};
use crate::{
    error::CommandError,
    execution::{
        RunContext,
        operation::{Operation, Operations},
    },
    handler::command::CommandResult,
    limits::SEND_BYTES,
    node::client::ClientSettings,
    protocol::reply::{Reply, RespVersion, write_value},
};

/// The space that the output buffer reserves for each `GET` that has no reply yet.
const TYPICAL_REPLY_BYTES: usize = 128;

/// The position of the key in a `GET` request, which starts with the command name.
const KEY_POSITION: usize = 1;

/// The outcome of one read, which may have covered only the first keys.
#[derive(Default)]
struct GetBatch {
    /// The number of keys that the store was asked for.
    requested_keys: usize,
    /// The number of replies that are in the output buffer.
    buffered_replies: usize,
    /// The number of those replies that are null.
    misses: usize,
    /// What has kept the next key from getting a reply, if anything.
    obstacle: Option<GetObstacle>,
}

enum GetObstacle {
    /// The value is too large for the output buffer.
    LargeValue(Bytes),
    /// The key holds a collection instead of a string.
    Collection,
    Error(CommandError),
}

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
    /// Serves the `GET` requests in order. Each batch buffers replies until it meets a key
    /// whose reply it cannot buffer. The session is paused during waits for the
    /// client, so that it does not count against the limit on requests in flight.
    pub(super) async fn get_all(
        &mut self,
        context: RunContext<'_>,
        requests: &[RespRequest<'_>],
    ) -> io::Result<()> {
        let session = context.session;
        let mut unanswered = requests;
        let mut keys_per_batch = requests.len();

        while !unanswered.is_empty() {
            let batch =
                GetBatch::read(session, &self.client, &mut self.socket, unanswered, keys_per_batch)
                    .await;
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
                        Box::pin(self.get_with_executor(context, request)).await?;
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
        context: RunContext<'_>,
        request: &RespRequest<'_>,
    ) -> io::Result<()> {
        let operations = Operations::new(Vec::from_iter(request.call().map(Operation::Command)));
        let replies = &mut [ReplySource::FromExecutor];
        let unanswered = Unanswered::new(std::slice::from_ref(request), replies);
        self.execute(context, operations, unanswered).await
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

impl GetBatch {
    /// Reads at most `keys_max` keys, and stops early if the output buffer is full.
    async fn read(
        session: &Session<'_>,
        client: &ClientSettings,
        socket: &mut RespSocket,
        requests: &[RespRequest<'_>],
        keys_max: usize,
    ) -> Self {
        let mut batch = Self::default();

        // The batch ends before an invalid key, which then starts the next batch and fails it.
        let mut key_texts = SmallVec::<_, 2>::with_capacity(requests.len().min(keys_max));
        for request in requests.iter().take(keys_max) {
            match client.database.key_text(request.argument(KEY_POSITION)) {
                Ok(key) => key_texts.push(key),
                Err(error) if key_texts.is_empty() => {
                    batch.obstacle = Some(GetObstacle::Error(error));
                    return batch;
                }
                Err(_) => break,
            }
        }
        let keys: SmallVec<&str, 2> = key_texts.iter().map(AsRef::as_ref).collect();
        batch.requested_keys = keys.len();

        let version = client.version;
        let visit = &mut |value: Option<&ValueParts>| batch.buffer_reply(socket, value, version);
        let result = session.read_each(&keys, client.consistency, visit).await;

        // A collection takes precedence over an error, because the executor reads its key again.
        let has_found_collection = matches!(batch.obstacle, Some(GetObstacle::Collection));
        if let Err(error) = result
            && !has_found_collection
        {
            batch.obstacle = Some(GetObstacle::Error(error.into()));
        }
        batch
    }

    /// Buffers the reply for the next key. Returns whether the read may continue.
    #[inline]
    fn buffer_reply(
        &mut self,
        socket: &mut RespSocket,
        value: Option<&ValueParts>,
        version: RespVersion,
    ) -> bool {
        match value {
            Some(value) if CollectionKind::of(value.media_type.as_ref()).is_some() => {
                self.obstacle = Some(GetObstacle::Collection);
                return false;
            }
            Some(value) if value.bytes.len() >= SEND_BYTES => {
                self.obstacle = Some(GetObstacle::LargeValue(value.bytes.clone()));
                return false;
            }
            Some(_) => {}
            None => self.misses += 1,
        }

        let missing_replies = self.requested_keys - self.buffered_replies;
        let output = socket.output_for(missing_replies * TYPICAL_REPLY_BYTES);
        write_value(output, value.map(|value| &value.bytes), version);
        self.buffered_replies += 1;
        output.len() < SEND_BYTES
    }
}
