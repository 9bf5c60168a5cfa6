//! Shortcuts for runs that consist only of `GET` commands or only of unconditional puts. They
//! need no view, and their replies are the same as those of the executor.

use std::{io, sync::Arc};

use kvstore_service::{Caller, Session};
use kvstore_types::{CollectionKind, Item, Mutation, ValueParts};
use smallvec::SmallVec;

use crate::{
    connection::state::{RespConnection, RespRequest},
    error::CommandError,
    execution::operation::{Operation, Operations},
    handler::command::CommandResult,
    limits::SEND_BYTES,
    protocol::reply::{Reply, write_value},
};

impl RespConnection<'_> {
    /// Executes a run of `GET` commands, copying each value into the socket's buffer as it is
    /// found.
    pub(crate) async fn get_all(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        requests: &[RespRequest<'_>],
    ) -> io::Result<()> {
        let (database, version, consistency) =
            (self.client.database, self.client.version, self.client.consistency);
        let mut rest = requests;
        let mut keys_max = requests.len();
        while let Some(first) = rest.first() {
            let together = rest.iter().take(keys_max);
            let mut key_strings = SmallVec::<[_; 2]>::with_capacity(together.len());
            key_strings.extend(together.map_while(|it| database.key_text(it.argument(1)).ok()));
            let keys: SmallVec<[&str; 2]> = key_strings.iter().map(AsRef::as_ref).collect();
            let (mut written, mut misses) = (0, 0);
            let mut large = None;
            let mut is_collection = false;
            let mut write_reply = |value: Option<&ValueParts>| {
                is_collection =
                    CollectionKind::of(value.and_then(|value| value.media_type.as_ref())).is_some();
                let value = value.map(|value| &value.bytes);
                if is_collection || value.is_some_and(|value| value.len() >= SEND_BYTES) {
                    large = value.cloned();
                    return false;
                }
                let output = self.socket.output_for((keys.len() - written) * 128);
                write_value(output, value, version);
                written += 1;
                misses += usize::from(value.is_none());
                output.len() < SEND_BYTES
            };
            let read = match keys.first() {
                Some(_) => session
                    .read_each(&keys, consistency, &mut write_reply)
                    .await
                    .map_err(CommandError::from),
                None => database.key_text(first.argument(1)).map(drop),
            };
            let (completed, remaining) = rest.split_at(written.min(rest.len()));
            self.record_replies(completed);
            self.node.stats.count_lookups(written, misses);
            rest = remaining;
            if is_collection && let Some(request) = rest.split_off_first() {
                let operations =
                    Operations::new(Vec::from_iter(request.call().map(Operation::Command)));
                let requests = std::slice::from_ref(request);
                Box::pin(self.execute(session, caller, operations, requests, &mut [None])).await?;
                continue;
            }
            let (result, count) = match (read, large) {
                (Ok(()), None) if !self.socket.is_full() => continue,
                (Ok(()), large) => (Ok(large.clone().into()), usize::from(large.is_some())),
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
        let (mut puts, mut arguments) = (Vec::with_capacity(requests.len()), Vec::new());
        let mut names = Vec::new();
        let now_ms = session.store_clock().as_micros() / 1_000;

        for request in requests {
            arguments.clear();
            arguments.extend(request.arguments());
            request.spec?.options.puts?(&arguments, now_ms, &mut |name, value, ttl| {
                let mutation = Mutation::Put { value: value.clone().into(), ttl };
                if let Some(name) = self.client.database.name_for_write(name) {
                    names.push(name);
                }
                let key = self.client.database.key(name).ok()?;
                puts.push(Item { key, mutation, condition: None });
                Some(())
            })?;
        }
        match session.put_all(puts, &names, requests.len() > 1).await {
            Err(error) if requests.len() > 1 && error.may_succeed_in_parts() => None,
            Err(error) => Some(Err(error.into())),
            Ok(is_done) => is_done.then_some(Ok(Reply::OK)),
        }
    }
}
