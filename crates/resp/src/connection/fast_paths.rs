//! Shortcuts for runs that consist only of `GET` commands or only of unconditional puts. They
//! need no view, and their replies are the same as those of the executor.

use std::{io, sync::Arc};

use bytes::Bytes;
use kvstore_service::{Caller, Session};
use kvstore_types::{CollectionKind, Item, Mutation, ValueParts};
use smallvec::SmallVec;

use crate::{
    connection::{
        socket::RespSocket,
        state::{RespConnection, RespRequest},
    },
    error::CommandError,
    execution::operation::{Operation, Operations},
    handler::command::CommandResult,
    limits::SEND_BYTES,
    protocol::reply::{Reply, RespVersion, write_value},
};

/// The space that the output buffer reserves for each `GET` that has no reply yet.
const TYPICAL_REPLY_BYTES: usize = 128;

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

        let mut rest = requests;
        let mut keys_max = requests.len();
        while let Some(first) = rest.first() {
            // A read ends before the first invalid key, which then gets its error separately.
            let together = rest.iter().take(keys_max);
            let mut key_strings = SmallVec::<[_; 2]>::with_capacity(together.len());
            key_strings.extend(together.map_while(|it| database.key_text(it.argument(1)).ok()));
            let keys: SmallVec<[&str; 2]> = key_strings.iter().map(AsRef::as_ref).collect();

            let mut progress = GetProgress::default();
            let read = if keys.is_empty() {
                database.key_text(first.argument(1)).map(drop)
            } else {
                let visit = &mut |value: Option<&ValueParts>| {
                    progress.write_reply(&mut self.socket, value, keys.len(), version)
                };
                session.read_each(&keys, consistency, visit).await.map_err(CommandError::from)
            };

            let (completed, remaining) = rest.split_at(progress.written.min(rest.len()));
            self.record_replies(completed);
            self.node.stats.count_lookups(progress.written, progress.misses);
            rest = remaining;

            if progress.is_collection
                && let Some(request) = rest.split_off_first()
            {
                Box::pin(self.get_with_executor(session, caller, request)).await?;
                continue;
            }

            let (result, count) = match (read, progress.unwritten) {
                (Ok(()), Some(large)) => (Ok(Reply::Bulk(large)), 1),
                // No request gets this result, but the buffer must be flushed.
                (Ok(()), None) if self.socket.is_full() => (Ok(Reply::Null), 0),
                (Ok(()), None) => continue,
                // Any of the keys may have caused the error.
                (Err(error), _) if keys.len() > 1 && error.may_succeed_individually() => {
                    keys_max = 1;
                    continue;
                }
                // The store would reject the remaining keys too, possibly after a separate wait for
                // each one.
                (Err(error), _) if error.is_retryable() && !error.may_succeed_individually() => {
                    (Err(error), rest.len())
                }
                (Err(error), _) => (Err(error), 1),
            };

            let _paused = session.pause();
            for request in rest.split_off(..count).unwrap_or_default() {
                self.send_result(request, result.clone()).await?;
            }
            if self.socket.is_full() {
                self.socket.flush().await?;
            }
        }
        Ok(())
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
        let mut names = Vec::new();
        let now_ms = session.store_clock().as_micros() / 1_000;

        for request in requests {
            arguments.clear();
            arguments.extend(request.arguments());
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
            Err(error) if is_pipeline && error.may_succeed_in_parts() => None,
            Err(error) => Some(Err(error.into())),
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
        self.execute(session, caller, operations, requests, &mut [None]).await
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
}
