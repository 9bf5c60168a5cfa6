//! Executes groups of pipelined reads. `GET` reads directly from the entry cache, and other reads
//! share one snapshot. Listings and reads of large hashes run on a separate thread, so that they do
//! not delay the other connections of an async worker.

use std::{io, sync::Arc, time::Instant};

use kvstore_service::{Caller, ReadPool, ReadRequirement, Session, TransactionView};
use kvstore_types::{CollectionKind, Projection, ValueParts};
use tokio_util::sync::CancellationToken;

use crate::{
    commands::{COMMAND_TABLE, KeyCounts},
    connection::state::{RespConnection, RespRequest},
    error::{ABANDONED, CommandError},
    execution::transaction::CommandResults,
    handler::{
        command::{CommandCall, CommandContext, CommandKind, GroupState, keyword},
        deadline::Deadline,
        memory_meter::MemoryMeter,
    },
    limits::{ARGUMENT_BYTES, LISTING_TIME_MAX, READ_SLICE_TIME, SEND_BYTES},
    node::{client::ClientSettings, state::RespNode},
    protocol::reply::{Reply, write_value},
};

/// A pattern longer than this can take a long time to match against a large hash.
const SHORT_PATTERN_BYTES_MAX: usize = 64;

impl RespConnection<'_> {
    /// Executes a group of `GET` commands, copying each value into the socket's buffer as it is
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
        while let Some(first) = rest.first() {
            let mut key_strings = Vec::with_capacity(rest.len());
            key_strings.extend(
                rest.iter().map_while(|request| database.key_text(request.argument(1)).ok()),
            );
            let keys: Vec<&str> = key_strings.iter().map(AsRef::as_ref).collect();
            let (output, mut written, mut large) = (&mut self.socket.output, 0, None);
            let (mut is_collection, mut misses) = (false, 0);
            output.reserve((keys.len() * 128).min(SEND_BYTES));
            let mut write_reply = |value: Option<&ValueParts>| {
                is_collection =
                    CollectionKind::of(value.and_then(|value| value.media_type.as_ref())).is_some();
                let value = value.map(|value| &value.bytes);
                if is_collection || value.is_some_and(|value| value.len() >= SEND_BYTES) {
                    large = value.cloned();
                    return false;
                }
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
            if is_collection && let Some(request) = rest.split_off(..1) {
                Box::pin(self.read_all(session, caller, request)).await?;
                continue;
            }
            let (result, count) = match (read, large) {
                (Ok(()), None) if !self.socket.is_full() => continue,
                (Ok(()), large) => (Ok(large.clone().into()), usize::from(large.is_some())),
                // The store would reject the remaining keys too, possibly after a separate wait for
                // each one.
                (Err(error), _) if error.is_retryable() => (Err(error), rest.len()),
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

    /// Executes a group of reads, listings or commands that access no keys.
    pub(crate) async fn read_all(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        requests: &[RespRequest<'_>],
    ) -> io::Result<()> {
        let mut groups = vec![requests];
        while let Some(group) = groups.pop() {
            let calls: Arc<[CommandCall]> = group.iter().filter_map(RespRequest::call).collect();
            let mut arguments_meter = MemoryMeter::default();
            let reserved = arguments_meter.add(
                &self.node.reply_budget,
                group.iter().map(|request| request.argument_ranges.len() * ARGUMENT_BYTES).sum(),
            );
            let view = match reserved {
                Ok(()) => self.load(session, caller, &calls).await,
                Err(error) => Err(error),
            };
            match view {
                // The parts of a paged collection are read one at a time, so a transaction must
                // check that the collection did not change between those reads.
                Ok(view)
                    if view.has_paged_heads()
                        && calls.iter().any(|call| call.spec.reads_elements()) =>
                {
                    drop(view);
                    Box::pin(self.transact_all(session, caller, group)).await?
                }
                Ok(view) => self.execute_reads(session, group, &calls, view).await?,
                Err(error) if group.len() > 1 && error.may_succeed_individually() => {
                    groups.extend(group.chunks(1).rev())
                }
                Err(error) => {
                    self.send_results(
                        session,
                        group,
                        CommandResults::new(vec![Err(error); group.len()]),
                    )
                    .await?
                }
            }
        }
        Ok(())
    }

    /// Reads the keys of the commands into a view.
    async fn load(
        &self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        calls: &[CommandCall],
    ) -> Result<TransactionView, CommandError> {
        if matches!(calls, [call] if call.spec.name == "info" && KeyCounts::from_arguments(&call.arguments) == KeyCounts::Estimated)
        {
            self.node.keyspace.refresh(&self.node.service, caller).await;
        }
        let (database, consistency) = (self.client.database, self.client.consistency);
        let keys = || calls.iter().flat_map(|call| call.keys(database)).collect();
        let mut view = match session.snapshot(caller, keys(), consistency).await {
            Err(error) if calls.len() == 1 && error.is_too_large_to_read() => {
                session.view_key_by_key(caller, keys(), consistency).await?
            }
            view => view?,
        };
        // `MEMORY USAGE` needs only the header of a value, but it parses the head of a
        // collection.
        let mut sized = calls
            .iter()
            .filter(|call| call.spec.name == "memory")
            .flat_map(|call| call.keys(database));
        if sized.any(|(key, _)| {
            let content = view.get(&key, Projection::Header).ok().flatten();
            content.is_some_and(|content| CollectionKind::of(content.media_type.as_ref()).is_some())
        }) {
            let keys: Vec<_> = keys();
            let keys = keys.into_iter().map(|(key, _)| (key, ReadRequirement::Value)).collect();
            return Ok(session.snapshot(caller, keys, consistency).await?);
        }
        Ok(view)
    }

    /// Alternates between running some commands and sending their replies, so that only a few
    /// replies are in memory at a time.
    async fn execute_reads(
        &mut self,
        session: &Session<'_>,
        group: &[RespRequest<'_>],
        calls: &Arc<[CommandCall]>,
        mut view: TransactionView,
    ) -> io::Result<()> {
        let (pool, mut done) = (pool_for(calls, &view), 0);
        while let (Some(rest @ [_, ..]), Some(rest_calls)) = (group.get(done..), calls.get(done..))
        {
            let results;
            (results, view) = match pool {
                None => (run_slice(self.node, &mut self.client, &mut view, rest_calls, None), view),
                Some(pool) => match self
                    .run_slice_on_thread(session, pool, view, (calls, done))
                    .await
                {
                    Some(Ok(result)) => result,
                    Some(Err(error)) => {
                        return self
                            .send_results(
                                session,
                                rest,
                                CommandResults::new(vec![Err(error); rest.len()]),
                            )
                            .await;
                    }
                    None => {
                        self.is_closing = true;
                        return self
                            .send_results(session, rest, CommandResults::new(vec![Err(ABANDONED)]))
                            .await;
                    }
                },
            };
            if matches!(rest_calls, [call] if call.spec.kind == CommandKind::Session || call.spec.name == "select")
            {
                self.register();
            }
            done += results.results.len();
            self.send_results(session, rest, results).await?;
            // Writing to a disconnected client fails, which stops the rest of its pipeline.
            if pool.is_some() && self.socket.stream.is_closed_by_peer() {
                self.socket.flush().await?;
            }
            tokio::task::consume_budget().await;
        }
        Ok(())
    }

    /// Runs [`run_slice`] on a thread of `pool`. Returns `None` if the client disconnects first.
    async fn run_slice_on_thread(
        &self,
        session: &Session<'_>,
        pool: ReadPool,
        view: TransactionView,
        (calls, done): (&Arc<[CommandCall]>, usize),
    ) -> Option<Result<(CommandResults, TransactionView), CommandError>> {
        let (node, mut client, calls, abandoned) = (
            Arc::clone(self.node),
            Arc::clone(&self.client),
            Arc::clone(calls),
            CancellationToken::new(),
        );
        let _stop_on_drop = abandoned.clone().drop_guard();
        let read = move |mut view| {
            (
                run_slice(
                    &node,
                    &mut client,
                    &mut view,
                    calls.get(done..).unwrap_or_default(),
                    Some(abandoned),
                ),
                view,
            )
        };
        let result = self
            .socket
            .while_connected(session.read_on_thread(&self.node.transactions, pool, view, read))
            .await?;
        Some(result.map_err(CommandError::from))
    }
}

/// Returns the thread pool that the commands need, or `None` if they are fast enough for an async
/// worker.
fn pool_for(calls: &[CommandCall], view: &TransactionView) -> Option<ReadPool> {
    let can_be_slow = |call: &CommandCall| match call.spec.name {
        "info" => KeyCounts::from_arguments(&call.arguments) == KeyCounts::Exact,
        "hscan" | "sscan" | "zscan" => {
            call.arguments.iter().skip(2).any(|pattern| pattern.len() > SHORT_PATTERN_BYTES_MAX)
        }
        "pubsub" => call.arguments.first().is_some_and(|name| keyword(name).ends_with("channels")),
        _ => call.spec.kind == CommandKind::Listing,
    };
    if calls.iter().any(can_be_slow) {
        return Some(ReadPool::Listing);
    }
    let steps: usize =
        calls.iter().filter(|call| call.spec.parses_values()).map(CommandCall::steps).sum();
    (steps > 0 && view.is_heavy(steps)).then_some(ReadPool::Heavy)
}

/// Runs at least one command, and more until the replies fill a socket buffer or the time slice is
/// over.
fn run_slice(
    node: &RespNode,
    client: &mut Arc<ClientSettings>,
    view: &mut TransactionView,
    calls: &[CommandCall],
    abandoned: Option<CancellationToken>,
) -> CommandResults {
    let (mut state, deadline) =
        (GroupState::default(), Deadline { at: Instant::now() + LISTING_TIME_MAX, abandoned });
    let mut context = CommandContext {
        node,
        table: &COMMAND_TABLE,
        client,
        view,
        state: &mut state,
        deadline: &deadline,
    };
    let (mut results, mut slice_end) = (Vec::new(), None);
    for call in calls {
        let before = context.state.meter.bytes();
        let result = (call.spec.handler)(&mut context, &call.arguments).and_then(|reply| {
            // Replies to reads mostly refer to values that the view has already reserved, and the
            // handlers charge for anything that they copy.
            if !matches!(call.spec.kind, CommandKind::Get | CommandKind::Read) {
                context.charge(
                    reply.memory_bytes().saturating_sub(context.state.meter.bytes() - before),
                )?;
            }
            Ok::<Reply, CommandError>(reply)
        });
        if result.is_err() {
            context.state.meter.release_to(before);
        }
        results.push(result);
        // The time slice starts after the first command, which may have parsed a hash that the
        // others reuse.
        let is_over = deadline.abandoned.is_some()
            && Instant::now() > *slice_end.get_or_insert_with(|| Instant::now() + READ_SLICE_TIME);
        if is_over || context.state.meter.bytes() >= SEND_BYTES {
            break;
        }
    }
    CommandResults { results, meter: state.meter }
}
