//! Shortcuts for runs (commands that are executed together) that consist only of `GET` commands or
//! only of unconditional puts. They need no transaction view, and their replies are the same as
//! those of the executor.

use std::{borrow::Cow, io, sync::Arc};

use bytes::Bytes;
use kvstore_service::{Caller, Session};
use kvstore_types::{CollectionKind, Item, Mutation, ValueParts};
use smallvec::SmallVec;

use crate::{
    connection::{
        socket::RespSocket,
        state::{RespConnection, RespRequest},
    },
    data::databases::DatabaseNumber,
    error::CommandError,
    execution::operation::{Operation, Operations},
    handler::command::CommandResult,
    limits::SEND_BYTES,
    protocol::reply::{Reply, RespVersion, write_value},
};

/// The space that the output buffer reserves for each `GET` that has no reply yet.
const TYPICAL_REPLY_BYTES: usize = 128;

/// The position of the key in a `GET` request, which starts with the command name.
const KEY_POSITION: usize = 1;

/// The progress of one read of several keys.
#[derive(Default)]
struct GetProgress {
    /// The number of replies that have been written to the socket's buffer.
    written: usize,
    misses: usize,
    /// The value at which the read stopped, because it is large or belongs to a collection.
    unwritten: Option<Bytes>,
    is_collection: bool,
}

/// The way in which a run of `GET` commands continues after a read.
enum GetStep {
    /// Read the next keys.
    ReadOn,
    /// Read the remaining keys one at a time.
    ReadSeparately,
    /// Leave the next command to the executor, because its key holds a collection.
    UseExecutor,
    /// Send this result to the next `count` commands.
    Send { result: CommandResult, count: usize },
}

impl RespConnection<'_> {
    /// Executes a run of `GET` commands, copying each value into the socket's buffer as it is
    /// found.
    pub(crate) async fn get_all(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        requests: &[RespRequest<'_>],
    ) -> io::Result<()> {
        let database = self.client.database;
        let version = self.client.version;
        let consistency = self.client.consistency;

        let mut unanswered = requests;
        let mut keys_per_read = requests.len();
        while let Some(first) = unanswered.first() {
            let key_strings = leading_valid_keys(database, unanswered, keys_per_read);
            let keys: SmallVec<[&str; 2]> = key_strings.iter().map(AsRef::as_ref).collect();

            let mut progress = GetProgress::default();
            let read = if keys.is_empty() {
                // The first key is invalid, and converting it again produces its error.
                database.key_text(first.argument(KEY_POSITION)).map(drop)
            } else {
                let visit = &mut |value: Option<&ValueParts>| {
                    progress.write_reply(&mut self.socket, value, keys.len(), version)
                };
                session.read_each(&keys, consistency, visit).await.map_err(CommandError::from)
            };
            unanswered = self.record_progress(unanswered, &progress);

            match progress.next_step(read, keys.len(), unanswered.len()) {
                GetStep::ReadOn => {
                    if self.socket.is_full() {
                        let _paused = session.pause();
                        self.socket.flush().await?;
                    }
                }
                GetStep::ReadSeparately => keys_per_read = 1,
                GetStep::UseExecutor => {
                    if let Some(request) = unanswered.split_off_first() {
                        Box::pin(self.get_with_executor(session, caller, request)).await?;
                    }
                }
                GetStep::Send { result, count } => {
                    let _paused = session.pause();
                    for request in unanswered.split_off(..count).unwrap_or_default() {
                        self.send_result(request, result.clone()).await?;
                    }
                    if self.socket.is_full() {
                        self.socket.flush().await?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Counts and logs the requests to which a read has replied, and returns the others.
    #[inline]
    fn record_progress<'r, 'b>(
        &self,
        requests: &'r [RespRequest<'b>],
        progress: &GetProgress,
    ) -> &'r [RespRequest<'b>] {
        let (answered, unanswered) = requests.split_at(progress.written.min(requests.len()));
        self.record_replies(answered);
        self.node.stats.count_lookups(progress.written, progress.misses);
        unanswered
    }

    /// Writes unconditional puts as one batch, without reading first. Returns `None` and writes
    /// nothing if the commands need a transaction.
    pub(crate) async fn put_all(
        &self,
        session: &Session<'_>,
        requests: &[RespRequest<'_>],
    ) -> Option<CommandResult> {
        let mut puts = Vec::with_capacity(requests.len());
        let mut arguments = Vec::new();
        // The original names that are too long for a key, and must be stored with their keys.
        let mut names = Vec::new();
        let now_ms = session.store_clock().as_micros() / 1_000;

        for request in requests {
            arguments.clear();
            arguments.extend(request.arguments());
            // `puts` is the command's function that reports each of its puts to a callback. It is
            // missing, or returns `None`, unless the call is valid and independent of stored data.
            let for_each_put = request.spec?.options.puts?;
            for_each_put(&arguments, now_ms, &mut |name, value, ttl| {
                let mutation = Mutation::Put { value: value.clone().into(), ttl };
                if let Some(name) = self.client.database.name_for_write(name) {
                    names.push(name);
                }
                let key = self.client.database.key(name).ok()?;
                puts.push(Item { key, mutation, condition: None });
                Some(())
            })?;
        }

        let is_pipeline = requests.len() > 1;
        match session.put_all(puts, &names, is_pipeline).await {
            // Nothing was applied, and some of the commands may succeed separately.
            Err(error) if is_pipeline && error.may_succeed_in_parts() => None,
            Err(error) => Some(Err(error.into())),
            // `false` means that nothing was written, and that the commands need a transaction.
            Ok(is_done) => is_done.then_some(Ok(Reply::OK)),
        }
    }

    async fn get_with_executor(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        request: &RespRequest<'_>,
    ) -> io::Result<()> {
        let operations = Operations::new(Vec::from_iter(request.call().map(Operation::Command)));
        let requests = std::slice::from_ref(request);
        let mut known_results = [None];
        self.execute(session, caller, operations, requests, &mut known_results).await
    }
}

impl GetProgress {
    /// Writes the reply for the next of `key_count` keys. Returns whether the read may continue.
    #[inline]
    fn write_reply(
        &mut self,
        socket: &mut RespSocket,
        value: Option<&ValueParts>,
        key_count: usize,
        version: RespVersion,
    ) -> bool {
        let media_type = value.and_then(|value| value.media_type.as_ref());
        self.is_collection = CollectionKind::of(media_type).is_some();
        let bytes = value.map(|value| &value.bytes);
        if self.is_collection || bytes.is_some_and(|bytes| bytes.len() >= SEND_BYTES) {
            self.unwritten = bytes.cloned();
            return false;
        }

        let output = socket.output_for((key_count - self.written) * TYPICAL_REPLY_BYTES);
        write_value(output, bytes, version);

        self.written += 1;
        if bytes.is_none() {
            self.misses += 1;
        }
        output.len() < SEND_BYTES
    }

    /// Chooses the step after a read of `key_count` keys that has left `unanswered` requests.
    #[inline]
    fn next_step(
        self,
        read: Result<(), CommandError>,
        key_count: usize,
        unanswered: usize,
    ) -> GetStep {
        if self.is_collection {
            return GetStep::UseExecutor;
        }

        let Err(error) = read else {
            return match self.unwritten {
                Some(large) => GetStep::Send { result: Ok(Reply::Bulk(large)), count: 1 },
                None => GetStep::ReadOn,
            };
        };

        // Any of the keys may have caused the error, so single reads must find out which one did.
        let may_succeed_individually = error.may_succeed_individually();
        if key_count > 1 && may_succeed_individually {
            return GetStep::ReadSeparately;
        }

        // The store would reject the remaining keys too, possibly after a separate wait for each
        // one.
        let affects_all_keys = error.is_retryable() && !may_succeed_individually;
        let count = if affects_all_keys { unanswered } else { 1 };
        GetStep::Send { result: Err(error), count }
    }
}

/// Returns the keys of at most `count_max` requests. The list ends before the first invalid key,
/// which then gets its error separately.
#[inline(always)]
fn leading_valid_keys<'a>(
    database: DatabaseNumber,
    requests: &[RespRequest<'a>],
    count_max: usize,
) -> SmallVec<[Cow<'a, str>; 2]> {
    let requests = requests.iter().take(count_max);
    let mut keys = SmallVec::with_capacity(requests.len());
    keys.extend(
        requests.map_while(|request| database.key_text(request.argument(KEY_POSITION)).ok()),
    );
    keys
}
